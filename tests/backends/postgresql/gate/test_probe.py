"""A probe fails whenever an application's commit would, and says why (rule: primary health)."""

from contextlib import closing

import pytest

from raftlog.backends.postgresql.gate import probe
from tests import server_faults, services
from tests.backends.postgresql import Replica
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql


@pytest.fixture(scope="module")
def server():
    with server_faults.FaultyServer(max_connections=12, max_prepared_transactions=5) as made:
        with closing(Replica(made.create_database("shop"))) as replica:
            replica.connection.execute("UPDATE raftlog_appliedindex SET applied_index = 7")
            replica.connection.execute("CREATE ROLE reader LOGIN")
        yield made


def cause(server, min_index=7, **parameters):
    """Probe as a role that has been granted nothing."""
    parameters |= {"host": "127.0.0.1", "port": server.port, "dbname": "shop", "user": "reader"}
    failure = probe.try_commit(parameters, min_index)
    return failure.cause if failure else ""


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (server_faults.unreachable, "unreachable"),
        (server_faults.disk_full, "disk_full"),
        (server_faults.no_connections, "no_connections"),
        (server_faults.no_prepared_transactions, "no_prepared_transactions"),
    ],
)
def test_a_fault_is_named_for_as_long_as_it_lasts(server, fault, expected):
    if fault is server_faults.disk_full and not server_faults.can_mount():
        services.missing("filling a disk needs root, to mount a tmpfs")
    wait_until(lambda: cause(server) == "", "the server works", timeout=30)
    with fault(server):
        wait_until(lambda: cause(server) == expected, expected, timeout=30)
    wait_until(lambda: cause(server) == "", "the server works again", timeout=30)


def test_probes_of_a_server_whose_commits_hang_do_not_pile_up(server):
    with server.connect() as admin, server_faults.commits_hang(server):
        wait_until(lambda: cause(server) == "timeout", timeout=30)
        assert cause(server) == "timeout"
        count = f"SELECT count(*) FROM pg_stat_activity WHERE application_name = '{probe.APPLICATION_NAME}'"
        wait_until(lambda: admin.execute(count).fetchall() == [(1,)], "only the first probe is left", timeout=30)
    wait_until(lambda: cause(server) == "", timeout=30)


def test_a_server_that_lacks_entries_is_behind(server):
    assert cause(server, min_index=8) == "behind"


@pytest.mark.parametrize("setting", ["default_transaction_read_only=on", "work_mem=1GB", "search_path=nowhere"])
def test_the_applications_own_settings_are_not_a_fault(server, setting):
    assert cause(server, options=f"-c {setting}") == ""


def test_a_limit_on_temporary_files_is_not_a_full_disk(server):
    with server.connect() as admin:
        admin.execute("ALTER ROLE reader SET temp_file_limit = 0")
        admin.execute("ALTER ROLE reader SET log_temp_files = 0")
        try:
            assert cause(server) == ""
        finally:
            admin.execute("ALTER ROLE reader RESET ALL")
    assert "temporary file:" not in server.log_file.read_text()
