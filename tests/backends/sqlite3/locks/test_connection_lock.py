"""One lock for a connection, held by every use of it.

Rules: host's write lock, one lock.
"""

import sqlite3
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from django.db import transaction

from raftlog.backends.sqlite3.locks.watchdog import watchdog
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.client.effects import Effects
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA


def is_used_by_this_thread(local: Transaction) -> bool:
    return local.lock._lock._is_owned()


def test_every_use_of_a_connection_holds_its_lock(tmp_path, django_db_blocker):
    """SQLite asks the authorizer about each statement, and calls a function for each row: both look at the lock."""
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 1)
        (host,) = cluster.hosts
        with host.connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        local = host.connection.local_transaction
        held = []

        def authorize(*action):
            held.append(is_used_by_this_thread(local))
            return local.authorizer(*action)

        host.connection.connection.create_function("row", 0, lambda: held.append(is_used_by_this_thread(local)))
        sqlite3.Connection.set_authorizer(host.connection.connection, authorize)

        def allocate_key():
            with Effects(), transaction.atomic(host.name):
                assert host.connection.automatic_keys("parent", 1) == [1]

        uses = {
            "key": allocate_key,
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


QUESTIONS = {
    "getlimit": lambda raw: raw.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER),  # Django asks in bulk_create()
    "getconfig": lambda raw: raw.getconfig(sqlite3.SQLITE_DBCONFIG_DQS_DML),
    "in_transaction": lambda raw: raw.in_transaction,
    "total_changes": lambda raw: raw.total_changes,
}


@pytest.mark.parametrize("name", QUESTIONS)
def test_a_question_that_changes_nothing_also_waits_for_the_lock(make_database, name):
    """Newer versions of SQLite take the connection's mutex for these, and the sqlite3 module keeps the GIL."""
    raw, ask = make_database().connection.connection, QUESTIONS[name]
    with ThreadPoolExecutor(1) as pool:
        with raw.lock:
            expected = ask(raw)
            answer = pool.submit(ask, raw)
            assert wait([answer], timeout=0.1).not_done
        assert answer.result() == expected


def test_a_deadline_ends_with_the_write_lock_that_it_was_set_for(make_database):
    database = make_database()
    write_lock = database.local_transaction.write_lock
    write_lock.take()
    watchdog.watch(write_lock, 600, lambda: None)
    write_lock.release()
    assert write_lock not in watchdog._watched


def test_an_interrupt_by_the_application_is_its_own(make_database):
    database = make_database()
    raw = database.connection.connection
    raw.create_function("stop", 0, raw.interrupt)
    with pytest.raises(sqlite3.OperationalError, match="interrupted"):
        raw.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT stop() FROM n").fetchall()
