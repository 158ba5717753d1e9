"""Settings of nodes with disk faults, and with the SQL function held(), which waits in a node while a file exists."""

import sys
import time
from pathlib import Path

from django.db.backends.signals import connection_created

from raftlog.testing.node_settings import *  # noqa: F403
from raftlog.testing.node_settings import DATABASES
from tests.torture.disk_faults import meet_faults


def held(value):
    while "run" in sys.argv and Path(DATABASES["default"]["NAME"]).with_name("hold").exists():
        time.sleep(0.05)
    return value


def add_function(connection, **keywords):
    connection.connection.create_function("held", 1, held, deterministic=True)


meet_faults()
connection_created.connect(add_function)
