"""The connection that applies entries, beside the connections of the host."""

import threading
from contextlib import closing

import psycopg
import pytest
from django.db import OperationalError, transaction

from raftlog.apply.metadata.tables import ensure_tables
from raftlog.backends.postgresql.apply.unblocker import parameters_of
from raftlog.backends.postgresql.apply_port import ApplyPort
from raftlog.exceptions.apply import ApplyStopped
from raftlog.exceptions.database import TransactionConflict
from raftlog.operations.divergence.table_sums import remainders
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, Running, connect, parameter_privileges_locked
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql


@pytest.fixture
def host(django_db_blocker):
    """One host whose log never applies. The test applies, as the node's state-machine thread would."""
    with django_db_blocker.unblock():
        cluster = PostgreSQLBackendCluster(1, SCHEMA)
        try:
            cluster.hosts[0].run("INSERT INTO worded VALUES ('a', 1), ('b', 1)")
            yield cluster.hosts[0]
        finally:
            cluster.close()


def terminate(raw):
    with psycopg.connect(**parameters_of(raw), autocommit=True) as other:
        other.execute("SELECT pg_terminate_backend(%s, 60000)", [raw.info.backend_pid])


def test_a_transaction_whose_session_ends_without_a_message_is_not_a_failover(host):
    with pytest.raises(OperationalError) as caught, transaction.atomic(host.name):  # noqa: PT012 (one block)
        host.run("UPDATE worded SET n = 5")
        terminate(raw := host.connection.connection)
        raw.pgconn.consume_input()
        raw.pgconn.is_busy()  # outside a query, libpq takes the error for a notice
        host.run("SELECT 1")
    assert caught.type is OperationalError
    assert host.run("SELECT n FROM worded") == [(1,), (1,)]


def test_a_session_that_ends_after_the_entry_causes_no_retry(host, monkeypatch):
    def commit_and_terminate(*arguments):
        result = commit(*arguments)
        terminate(host.connection.connection)
        return result

    commit = host.commit
    monkeypatch.setattr(host, "commit", commit_and_terminate)
    with transaction.atomic(host.name):
        host.run("SET timezone = 'Asia/Tokyo'")
        host.run("UPDATE worded SET n = n + 1")
    host.connection.close()
    assert host.run("SELECT n FROM worded") == [(2,), (2,)]


def test_a_statement_that_somebody_else_cancels_stays_cancelled(host):
    with pytest.raises(OperationalError, match="user request") as caught:
        host.run("UPDATE worded SET n = 2 RETURNING pg_cancel_backend(pg_backend_pid()), pg_sleep(60)")
    assert not isinstance(caught.value, TransactionConflict)


def test_a_reader_sees_one_snapshot_and_what_differs_from_the_sums(host):
    with host.connection.applying():
        ensure_tables(host.name)
    host.run("INSERT INTO pair VALUES (1, 'a', 1), (1, 'b', 2), (2, 'a', 3)")
    host.run("INSERT INTO plain VALUES ('x'), ('x'), ('y')")
    reader = host.connection.table_reader()
    try:
        assert not any(found.is_edit for *_, found in remainders(reader, lambda: None))
        with reader.snapshot() as snapshot:
            assert snapshot.columns("pair") == ["x", "y", "v"]
            images = snapshot.images("pair", ["1", "a"], ["2", "a"], 5)
            assert [snapshot.key_of("pair", image) for image in images] == [["1", "b"], ["2", "a"]]
            assert [snapshot.key_of("pair", image) for image in snapshot.images("pair", None, None, 1)] == [["1", "a"]]
            assert snapshot.image("pair", ["1", "b"]) == ["1", "b", "2"]
            assert snapshot.image("pair", ["7", "b"]) is None
            assert len(snapshot.images("plain", None, None, 1)) == 3
            assert snapshot.last_written("pair", ["1", "b"]) == host.replica.applier.applied_index - 1
        with connect(host.connection.settings_dict) as raw:
            raw.execute("SET raftlog.capture = off; UPDATE pair SET v = 9 WHERE x = 2")
        assert [table for table, _, found in remainders(reader, lambda: None) if found.is_edit] == ["pair"]
    finally:
        reader.close()


def test_a_scan_gives_way_to_a_schema_change_and_starts_over(host):
    with host.connection.applying():
        ensure_tables(host.name)
    waiting = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'worded'::regclass"
    with closing(host.connection.table_reader()) as reader, connect(host.connection.settings_dict) as raw:
        change = threading.Thread(target=raw.execute, args=["BEGIN; LOCK TABLE worded; COMMIT"])
        pauses = []

        def pause():
            if not pauses:
                change.start()
                wait_until(lambda: host.replica.connection.execute(waiting).fetchall(), "the change waits")
            pauses.append(None)

        [(_, _, found)] = remainders(reader, pause, ["worded"])
        change.join()
    assert (len(pauses), found.is_edit) == (2, False)


def test_a_role_that_may_not_switch_triggers_off_cannot_apply(host):
    name = host.connection.settings_dict["NAME"]
    with connect(host.connection.settings_dict) as raw:
        raw.execute(f"CREATE ROLE {name} LOGIN")
        (owner,) = raw.execute("SELECT current_user").fetchone()
        raw.execute(f"REASSIGN OWNED BY {owner} TO {name}" if owner == name else f"GRANT {owner} TO {name}")
    limited = Running("limited", {**host.connection.settings_dict, "USER": name}, host)
    try:
        limited.run(f"SET ROLE {name}")
        with connect(host.connection.settings_dict) as raw:
            raw.execute(f"GRANT ALL ON DATABASE {name} TO {name}")
        with parameter_privileges_locked(), pytest.raises(ApplyStopped, match="GRANT SET ON PARAMETER"):
            ApplyPort(limited.local_transaction)
    finally:
        limited.close()
        with connect(host.connection.settings_dict) as raw:
            raw.execute(f"DROP OWNED BY {name}; DROP ROLE {name}")
