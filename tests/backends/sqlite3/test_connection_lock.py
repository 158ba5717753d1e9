"""One lock for a connection, held by every use of it, and the deadline of its write lock.

Rules: host's write lock, one lock.
"""

import sqlite3

import pytest
from django.db import transaction

from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.sqlite3.write_lock import watchdog
from raftlog.backends.transaction import State
from raftlog.client.exceptions import WriteLockTimeout
from tests.backends.cluster import Cluster
from tests.backends.conftest import SCHEMA
from tests.backends.sqlite3.test_write_lock import ALIAS, ENDLESS
from tests.waiting import wait_until


def is_used_by_this_thread(local: Transaction) -> bool:
    return local.lock._lock._is_owned()


def test_every_use_of_a_connection_holds_its_lock(tmp_path, django_db_blocker):
    """SQLite asks the authorizer about each statement, and calls a function for each row: both look at the lock."""
    with django_db_blocker.unblock():
        cluster = Cluster(tmp_path, 1)
        (host,) = cluster.hosts
        with host.connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        local = host.connection.local_transaction
        held = []

        def authorize(*action):
            held.append(is_used_by_this_thread(local))
            return local.authorizer(*action)

        host.connection.connection.create_function("row", 0, lambda: held.append(is_used_by_this_thread(local)))
        host.connection.connection.set_authorizer(authorize)
        uses = {
            "key": lambda: host.connection.automatic_keys("parent", 1),
            "keys for many": lambda: host.connection.reserve_automatic_keys("child", 500),
            "write": lambda: host.run("INSERT INTO plain VALUES (1, 1), (2, 2), (3, 3)"),
            "read": lambda: host.run("SELECT a, row() FROM plain"),
            "row by row": lambda: list(host.connection.connection.execute("SELECT b, row() FROM plain")),
            "raw": lambda: host.connection.connection.execute("SELECT a + b, row() FROM plain").fetchone(),
            "rest": host.connection.fetch_open_results,
            "closed": host.connection.close,
        }
        with transaction.atomic(host.name):
            host.run("SELECT row()")
        for name, use in uses.items():
            use()
            assert all(held), name
        assert len(held) > 20
        cluster.close()


def test_an_open_result_does_not_keep_an_expired_transaction_alive(make_database):
    """SQLite interrupts every statement, even ROLLBACK, until the last open statement has ended."""
    database = make_database()
    database.run("INSERT INTO worded VALUES ('a', 1), ('b', 2), ('c', 3)")
    database.local_transaction.write_lock_timeout = 0.5
    raw = database.connection.connection
    with pytest.raises(WriteLockTimeout), transaction.atomic(ALIAS):  # noqa: PT012 (one block)
        database.run("INSERT INTO plain VALUES (1, 1)")
        result = raw.execute("SELECT word FROM worded")
        assert result.fetchone()
        database.run(ENDLESS)
    database.connection.fetch_open_results()
    with pytest.raises(WriteLockTimeout):
        result.fetchall()
    other = database.connection.copy()
    with other.cursor() as cursor:
        cursor.execute("INSERT INTO plain VALUES (2, 2)")
    other.close()
    assert database.run("SELECT a FROM plain") == [(2,)]


def test_a_deadline_ends_with_the_write_lock_that_it_was_set_for(make_database):
    database = make_database()
    write_lock = database.local_transaction.write_lock
    write_lock.take()
    watchdog.watch(write_lock, 600, lambda: False)
    write_lock.release()
    assert write_lock not in watchdog._watched


@pytest.mark.parametrize("begins", ["before", "inside"])
def test_a_schema_change_is_not_ended_by_the_limit(make_database, begins):
    database = make_database(write_lock_timeout=600)

    def writes_without_limit():
        """Write a row. Returns whether the write lock has no deadline now."""
        database.run("INSERT INTO plain VALUES (1, 1)")
        limit = database.local_transaction._deadline
        return limit is None or not limit._is_on

    if begins == "before":
        database.local_transaction.write_lock_timeout = 0.02
        with database.connection.schema_editor():
            assert writes_without_limit()
    else:
        with database.connection.constraint_checks_disabled(), transaction.atomic(ALIAS):
            assert not writes_without_limit()
            with database.connection.schema_editor(atomic=False):
                assert writes_without_limit()
    database.local_transaction.write_lock_timeout = 0.02
    with pytest.raises(WriteLockTimeout), transaction.atomic(ALIAS):  # noqa: PT012 (one block)
        assert not writes_without_limit()
        wait_until(lambda: database.local_transaction.state is State.DEAD)


def test_an_interrupt_by_the_application_is_its_own(make_database):
    database = make_database()
    raw = database.connection.connection
    raw.create_function("stop", 0, raw.interrupt)
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        raw.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT stop() FROM n").fetchall()
