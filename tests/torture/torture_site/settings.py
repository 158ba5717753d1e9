"""Settings of the nodes and clients of torture runs, with faults of disks and clocks on demand.

RAFTLOG_TORTURE_POSTGRESQL has the settings of a PostgreSQL database to use instead of SQLite, as JSON.
"""

import json
import os

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import DATABASES
from tests.torture.disk_faults import meet_faults
from tests.torture.wrong_clocks import follow_file

follow_file()
meet_faults()
INSTALLED_APPS = ["raftlog", "tests.torture.torture_site"]
DATABASES["default"] |= {
    "OPTIONS": {"init_command": "PRAGMA synchronous=NORMAL;"},
    "CONN_MAX_AGE": None,  # close_old_connections() must not need a new connection to be fresh
}
DATABASES["default"] |= json.loads(os.environ.get("RAFTLOG_TORTURE_POSTGRESQL", "{}"))
