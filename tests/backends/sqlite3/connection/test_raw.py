"""Each member of sqlite3.Connection works as on the stock backend or is refused, and ends with Django's close()."""

import sqlite3
from contextlib import closing, suppress

import pytest
from django.db import connections, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper as StockWrapper

from raftlog.backends.sqlite3 import idle_pool
from raftlog.backends.sqlite3.connection.raw import Connection
from raftlog.exceptions.database import NotReplicable
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA, contents

INSERT = "INSERT INTO plain VALUES (1, 'one')"
ROWS = "SELECT * FROM plain"
# The members that Connection leaves as they are. Any other that calls SQLite must take the connection's lock, even if
# it changes nothing. `__call__` is how a cursor prepares its statement.
INHERITED = {"__call__", "__del__", "__enter__", "interrupt", "iterdump", "row_factory"}
NOT_METHODS = {"__doc__", "__module__", "__new__", "__text_signature__"}


def test_every_member_of_the_class_has_been_classified():
    """If a new Python fails this, decide what the member means for replication, and add a use of it below."""
    members = {name for name in vars(sqlite3.Connection) if not name.endswith(("Error", "Warning"))}
    assert members - NOT_METHODS - INHERITED - vars(Connection).keys() == set()


@pytest.fixture
def hosts(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 2)
        cluster.hosts[0].script(SCHEMA + "INSERT INTO worded VALUES ('first', 1)")
        yield cluster.hosts
        cluster.assert_equal()
        cluster.close()
        idle_pool.close_all()


@pytest.fixture
def stock(hosts, tmp_path):
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "stock.sqlite3")}
    with closing(StockWrapper(connections.databases[hosts[0].name] | settings)) as wrapper:
        wrapper.ensure_connection()
        hosts[0].raw.backup(wrapper.connection)
        yield wrapper


def outcome(raw, sql):
    try:
        return raw.execute(sql).fetchall()
    except sqlite3.Error as error:
        return type(error), str(error)


def outcomes(raw, *statements):
    return [outcome(raw, sql) for sql in statements]


def allowing(*actions, otherwise=sqlite3.SQLITE_DENY):
    return lambda action, *_: sqlite3.SQLITE_OK if action in actions else otherwise


def console(raw):
    prepared = outcomes(raw, INSERT, ROWS)
    raw.set_authorizer(allowing(sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ))
    found = outcomes(raw, ROWS, INSERT, "BEGIN", "DROP TABLE pair", "PRAGMA cache_size", f"EXPLAIN {INSERT}")
    raw.set_authorizer(None)
    return prepared, found, outcomes(raw, "INSERT INTO pair VALUES (1, 'a', 1)", "UPDATE worded SET n = 5")


def only_inserts(raw):
    raw.set_authorizer(allowing(sqlite3.SQLITE_INSERT, sqlite3.SQLITE_TRANSACTION))
    return outcomes(raw, "BEGIN", INSERT, "SAVEPOINT one", "COMMIT", ROWS)


def hidden_column(raw):
    raw.set_authorizer(allowing(sqlite3.SQLITE_SELECT, otherwise=sqlite3.SQLITE_IGNORE))
    return outcome(raw, "SELECT * FROM worded")


def trace(raw):
    seen = []
    raw.set_trace_callback(seen.append)
    outcomes(raw, "BEGIN", INSERT, "UPDATE worded SET n = 2")
    raw.commit()
    return list(seen)


def progress_handler(raw):
    outcomes(raw, "BEGIN", INSERT)
    raw.set_progress_handler(lambda: raw.in_transaction and is_querying, 1)
    is_querying = True
    found = outcome(raw, ROWS)
    is_querying = False
    raw.commit()
    return found


class Count:
    def __init__(self):
        self.count = 0

    def step(self, _):
        self.count += 1

    def inverse(self, _):
        self.count -= 1

    def value(self):
        return self.count

    finalize = value


def registering(method, *arguments, sql):
    def use(raw):
        getattr(raw, method)(*arguments)
        return outcome(raw, f"INSERT INTO plain SELECT 1, {sql} FROM worded")

    return use


def text_factory(raw):
    raw.text_factory = bytes
    return outcomes(raw, INSERT, "CREATE TABLE copy AS SELECT * FROM worded", "DELETE FROM worded RETURNING word", ROWS)


def row_factory(raw):
    raw.row_factory = lambda cursor, row: list(row)
    return outcomes(raw, INSERT, ROWS)


def isolation_level(raw):
    raw.isolation_level = "immediate"
    raw.execute(INSERT)
    found = raw.isolation_level, raw.in_transaction
    raw.rollback()
    raw.execute("DELETE FROM worded")
    raw.isolation_level = None
    raw.isolation_level = ""
    return found, raw.in_transaction


def counters(raw):
    before = raw.total_changes
    raw.execute("BEGIN")
    found = raw.in_transaction
    outcomes(raw, INSERT, INSERT, "COMMIT", "DELETE FROM plain")
    return found, raw.in_transaction, raw.total_changes - before


def rejected_commit(raw):
    with suppress(Exception), raw:
        outcomes(raw, "BEGIN", "INSERT INTO child VALUES (1, 9, '')")
    return raw.in_transaction


def copies(raw):
    raw.execute(INSERT)
    with closing(sqlite3.connect(":memory:")) as copy:
        raw.backup(copy)
        return outcome(copy, ROWS), b"one" in raw.serialize(), [sql for sql in raw.iterdump() if "'one'" in sql]


def blob(raw):
    with raw.blobopen("worded", "word", 1, readonly=True) as opened:
        found = opened.read()
    return found, outcome(raw, INSERT)


def limit(raw):
    raw.setlimit(sqlite3.SQLITE_LIMIT_COMPOUND_SELECT, 2)
    return outcomes(raw, "SELECT 1 UNION SELECT 2 UNION SELECT 3", INSERT)


def option(raw):
    raw.setconfig(sqlite3.SQLITE_DBCONFIG_DQS_DML, False)
    raw.setconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_TRIGGER, True)
    return outcomes(raw, 'SELECT "text"', INSERT)


USES = {
    "create_function": registering("create_function", "upper", 1, len, sql="upper(word)"),
    "create_aggregate": registering("create_aggregate", "own", 1, Count, sql="own(n)"),
    "create_window_function": registering("create_window_function", "own", 1, Count, sql="own(n) OVER ()"),
    "create_collation": registering("create_collation", "own", lambda *_: 0, sql="word = 'x' COLLATE own"),
    "close": lambda raw: (raw.close(), raw.close(), outcome(raw, ROWS)),
} | {
    use.__name__: use
    for use in (
        *(console, only_inserts, hidden_column, trace, progress_handler, text_factory, row_factory, isolation_level),
        *(counters, rejected_commit, copies, blob, limit, option),
    )
}


def after_reopening(wrapper):
    wrapper.close()
    wrapper.ensure_connection()
    raw = wrapper.connection
    found = outcomes(
        raw,
        *("SELECT upper('a')", "SELECT own(1)", "SELECT 'a' = 'b' COLLATE own", 'SELECT "text"'),
        *("SELECT 1 UNION SELECT 2 UNION SELECT 3", "INSERT INTO parent (name) VALUES ('later')"),
        *("SELECT * FROM worded", ROWS),
    )
    return found, raw.isolation_level, raw.in_transaction, raw.total_changes


@pytest.mark.slow
@pytest.mark.parametrize("name", USES)
def test_a_method_works_as_on_the_stock_backend_until_django_closes_the_connection(hosts, stock, name):
    ours = hosts[0].connection
    assert USES[name](ours.connection) == USES[name](stock.connection)
    assert after_reopening(ours) == after_reopening(stock)
    hosts[1].catch_up()
    for table in ("parent", "plain", "pair", "worded"):
        assert contents(hosts[1].raw)[table] == contents(stock.connection)[table]


def ignoring_a_write(raw):
    raw.set_authorizer(allowing(sqlite3.SQLITE_UPDATE, otherwise=sqlite3.SQLITE_IGNORE))
    raw.execute("UPDATE worded SET n = n + 1")


def writing_beside_a_blob(raw):
    with raw.blobopen("worded", "word", 1, readonly=True):
        raw.execute(INSERT)


REFUSED = {
    "deserialize": lambda raw: raw.deserialize(raw.serialize()),
    "__init__": lambda raw: raw.__init__(":memory:"),
    "blobopen": lambda raw: raw.blobopen("worded", "word", 1),
    "a reserved name": lambda raw: raw.create_function("raftlog_capture", -1, print),
    "SQLITE_IGNORE": ignoring_a_write,
    "an open blob": writing_beside_a_blob,
}
REFUSED["autocommit"] = lambda raw: setattr(raw, "autocommit", False)
REFUSED["setconfig"] = lambda raw: raw.setconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_TRIGGER, False)


@pytest.mark.parametrize("name", REFUSED)
def test_what_cannot_be_replicated_is_refused(hosts, stock, name):
    with pytest.raises(NotReplicable):
        REFUSED[name](hosts[0].connection.connection)
    assert after_reopening(hosts[0].connection) == after_reopening(stock)


def test_a_backup_into_a_replicated_database_is_refused(hosts):
    hosts[1].connection.ensure_connection()
    with pytest.raises(NotReplicable, match="one host only"):
        hosts[0].connection.connection.backup(hosts[1].connection.connection)


@pytest.mark.parametrize("has_virtual_table", [False, True])
@pytest.mark.parametrize("sql", [INSERT, f"WITH unused AS (SELECT 1) {INSERT}", "DELETE FROM pair RETURNING x"])
def test_rows_that_were_not_captured_abort_their_transaction(hosts, sql, has_virtual_table):
    host = hosts[0]
    host.raw.execute("INSERT INTO pair VALUES (1, 'a', 1)")
    hosts[1].catch_up()
    hosts[1].raw.execute("INSERT INTO pair VALUES (1, 'a', 1)")
    if has_virtual_table:
        host.run("CREATE VIRTUAL TABLE search USING fts5(text)")
    host.run("UPDATE worded SET n = 2")
    before = contents(host.raw)
    sqlite3.Connection.set_authorizer(host.connection.connection, None)  # so no further table gets its triggers
    host.run("BEGIN")
    host.run("UPDATE worded SET n = 3")
    for statement in (sql, "COMMIT"):
        with pytest.raises(NotReplicable, match="changed 1 rows, but raftlog captured 0"):
            host.run(statement)
    assert contents(host.raw) == before
    host.connection.close()
    host.run(sql)


def test_savepoints_and_ignored_conflicts_do_not_look_like_lost_rows(hosts):
    host = hosts[0]
    host.run("CREATE VIRTUAL TABLE search USING fts5(text)")
    with transaction.atomic(host.name):
        host.run("INSERT INTO search VALUES ('written at the next savepoint')")
        assert host.run("INSERT OR IGNORE INTO worded VALUES ('first', 2), ('first', 3)") == 0
        assert host.run("INSERT INTO worded VALUES ('first', 2) ON CONFLICT DO NOTHING") == 0
        with transaction.atomic(host.name):
            host.run(INSERT)
            transaction.set_rollback(True, host.name)
    assert host.run(ROWS) == []
