"""This code runs on the data directories and backups that tests/formats has kept (rule: stored formats)."""

import pytest

from raftlog.exceptions import RaftlogError
from tests.formats import PRERELEASE, READ_AT, RELEASES, advice
from tests.formats.host import BOUND, host, unpack

pytestmark = pytest.mark.processes

WITH_DATABASE, LOG_ONLY, BACKUP = "a/", "a/raft/", "backups/"
CASES = {
    "a host is upgraded in place": ("sqlite", WITH_DATABASE),
    "a SQLite log is applied again": ("sqlite", LOG_ONLY),
    "a SQLite backup and its archive are restored": ("sqlite", BACKUP),
    "a PostgreSQL log is applied again": ("postgresql", LOG_ONLY),
    "a PostgreSQL backup and its archive are restored": ("postgresql", BACKUP),
}


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("release", [PRERELEASE, *RELEASES], ids=lambda path: path.name)
def test_the_data_is_the_same_and_waiting_calls_run_and_writes_continue(release, case, tmp_path):
    vendor, files = CASES[case]
    with host(vendor, tmp_path, READ_AT) as made:
        expected = unpack(release / f"{vendor}.zip", tmp_path, files)
        assert expected["rows"]
        made.node.directory.mkdir(exist_ok=True)
        try:
            if files == BACKUP:
                made.node.manage("raft", "restore", "--storage", "backups", "--yes", timeout=BOUND)
            made.start()
        except RaftlogError as error:
            pytest.fail(f"{error}\n{advice(release)}")
        assert made.contents(expected["index"]) == expected, advice(release)
        made.cluster.migrate()  # as after any upgrade
        made.finish_pending_work()
        made.write("xyz")
        found = made.contents(expected["index"])
        assert found["rows"] == expected["rows"] | {"x": 1, "z": 30_000}
