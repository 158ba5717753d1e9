"""No text of a call is in any file, unless it is in a row (rule: encrypted calls)."""

import contextlib
import datetime

import pytest

from tests.formats.host import BOUND, VENDORS, host
from tests.processes.random_calls.calls import MARK
from tests.seeds import seeds

pytestmark = pytest.mark.processes

IN_ROW = "this text is in a row"
WRITE = f"""
from django.contrib.sessions.models import Session
Session.objects.create(pk={IN_ROW!r}, expire_date="2030-01-01 00:00Z")
"""
POSTGRESQL_FILES = """
SELECT pg_read_binary_file(directory || name)
FROM (SELECT 'base/' || oid || '/' FROM pg_database WHERE datname = current_database()) AS own (directory),
    pg_ls_dir(directory) AS name
"""


@pytest.mark.parametrize("seed", seeds(1))
@pytest.mark.parametrize("vendor", VENDORS)
def test_random_calls_leave_no_text_in_a_file_and_all_in_the_history(vendor, seed, tmp_path):
    now = datetime.datetime.now(datetime.UTC)
    with host(vendor, tmp_path, now, "tests.processes.random_calls.settings") as made:
        made.start()
        made.cluster.migrate()
        made.node.shell(f"{WRITE}\nfrom tests.processes.random_calls import calls; calls.make({seed}, 150)")
        made.node.manage("raft", "backup", "--storage", "backups")
        made.wait_until_archived()
        made.node.stop(BOUND)
        places = {
            "log": contents(tmp_path.glob("a/raft/**/*")),
            "backups": contents(tmp_path.glob("backups/**/*")),
            "database": contents(tmp_path.glob("a/db.sqlite3*")) if vendor == "sqlite" else postgresql_files(made),
        }
    found = {place: (has(data, IN_ROW), has(data, MARK)) for place, data in places.items()}
    assert found == dict.fromkeys(places, (True, False))


def contents(paths):
    return b"".join(path.read_bytes() for path in paths if path.is_file())


def has(data, text):
    return text.encode() in data or text.encode().hex().encode() in data


def postgresql_files(made):
    with contextlib.closing(made.connect()) as raw:
        raw.execute("CHECKPOINT")
        return b"".join(data for (data,) in raw.execute(POSTGRESQL_FILES))
