"""No function changes the schema on the primary alone, however it is called (rule: unobserved schema changes)."""

from contextlib import nullcontext

import pytest
from django.db import DatabaseError, transaction

from raftlog.exceptions import CommandFailed
from raftlog.exceptions.database import NotReplicable, TransactionConflict
from tests.apply.warehouse import commands
from tests.commands.conftest import leader

__all__ = ["leader"]
pytestmark = pytest.mark.postgresql

FUNCTIONS = """
CREATE TABLE old (a int);
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM old;
CREATE FUNCTION change(n int) RETURNS int LANGUAGE plpgsql AS $$
BEGIN
    IF n = 1 THEN {change}; END IF;
    RETURN n;
END $$;
CREATE FUNCTION nested(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN change(n); END';
CREATE FUNCTION constant(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN change(n); END';
CREATE OPERATOR ### (FUNCTION = change, RIGHTARG = int);
CREATE DOMAIN changing AS int CHECK (change(VALUE) < 9);
CREATE TABLE t (n int);
"""
CREATE = FUNCTIONS.format(change="CREATE TABLE IF NOT EXISTS made ()")
INSERT = "INSERT INTO t VALUES (1)"
HIDDEN = "SELECT ### 1"
REFUSAL = "called indirectly"


def made(hosts):
    for host in hosts:
        host.catch_up()
    return [host.replica.connection.execute("SELECT FROM pg_class WHERE relname = 'made'").rowcount for host in hosts]


@pytest.mark.parametrize(
    "setup",
    [
        "ALTER TABLE t ADD m int; ALTER TABLE t ALTER m SET DEFAULT change(1)",
        "ALTER TABLE t ADD CHECK (change(n) < 9)",
        "CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM nested(1); RETURN NEW; END'; "
        "CREATE TRIGGER fire BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION fire()",
    ],
    ids=["default", "check", "trigger"],
)
def test_a_change_by_a_tables_own_function_reaches_every_host(hosts, setup):
    hosts[0].run(CREATE + setup)
    hosts[0].run(INSERT)
    assert made(hosts) == [1, 1]


@pytest.mark.parametrize(
    ("setup", "sql"),
    [
        ("ALTER TABLE t ADD CHECK (nested(n) < 9)", INSERT),
        ("ALTER TABLE t ALTER n SET DEFAULT nested(1)", "INSERT INTO t DEFAULT VALUES"),
        ("ALTER TABLE t ALTER n TYPE changing", INSERT),
        ("ALTER TABLE t ADD m int GENERATED ALWAYS AS (constant(n)) STORED", INSERT),
        ("CREATE INDEX ON t (constant(n))", INSERT),
        ("", "INSERT INTO t VALUES (### 1)"),
        ("", "UPDATE t SET n = constant(1)"),
        ("", "DELETE FROM t WHERE n = ### 1"),
    ],
)
def test_a_write_with_any_other_change_is_refused(hosts, setup, sql):
    hosts[0].run(CREATE + setup)
    hosts[0].run("INSERT INTO t VALUES (0)")  # after this, a single write takes one message
    for block in (nullcontext(), transaction.atomic(hosts[0].alias)):
        with pytest.raises(NotReplicable, match=REFUSAL), block:
            hosts[0].run(sql)
    assert made(hosts) == [0, 0]
    assert hosts[0].run("SELECT n FROM t") == [(0,)]


@pytest.mark.parametrize(
    "statements",
    [
        [HIDDEN],
        ["DECLARE rows CURSOR FOR SELECT change(1)", "FETCH rows"],
        ["CREATE TABLE other ()", HIDDEN],
        [HIDDEN, "CREATE TABLE other ()"],
        [HIDDEN, "SELECT change(0)"],
        [HIDDEN, "TRUNCATE old"],
        ["CREATE TEMP TABLE scratch ()", INSERT, HIDDEN],
    ],
)
def test_other_statements_of_the_transaction_do_not_hide_a_change(hosts, statements):
    hosts[0].run(CREATE)
    with pytest.raises(NotReplicable, match=REFUSAL), transaction.atomic(hosts[0].alias):
        hosts[0].run("; ".join(statements))
    assert made(hosts) == [0, 0]


@pytest.mark.parametrize("change", ["DROP TABLE t", "GRANT SELECT ON t TO PUBLIC", "REFRESH MATERIALIZED VIEW counted"])
def test_a_change_that_creates_nothing_is_refused_too(hosts, change):
    hosts[0].run(FUNCTIONS.format(change=change))
    with pytest.raises(NotReplicable, match=REFUSAL), transaction.atomic(hosts[0].alias):
        hosts[0].run(HIDDEN)


@pytest.mark.parametrize("failing", ["CREATE TABLE other AS SELECT 1 / n FROM t", "SELECT change(1) / 0"])
def test_the_guard_continues_after_a_statement_has_failed(hosts, failing):
    host = hosts[0]

    def fail_and_run(sql):
        with transaction.atomic(host.alias):
            host.run("INSERT INTO t VALUES (0)")
            with pytest.raises(DatabaseError, match="by zero"), transaction.atomic(host.alias):
                host.run(failing)
            host.run(sql)

    host.run(CREATE)
    fail_and_run("ANALYZE t; TRUNCATE old; DISCARD TEMP")
    with pytest.raises(NotReplicable, match=REFUSAL):
        fail_and_run(HIDDEN)
    assert made(hosts) == [0, 0]


@pytest.mark.parametrize("after", ["SELECT 1", "INSERT INTO first VALUES (1)", "CREATE TABLE other ()"])
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_the_first_function_cannot_change_the_schema_in_an_older_transaction(hosts, level, after):
    one, other = hosts
    one.run("CREATE TABLE first (n int)")
    one.run("INSERT INTO first VALUES (0)")  # from now on, the schema is known to have no functions
    one.run(f"BEGIN ISOLATION LEVEL {level}; TABLE first")
    other.run(CREATE)
    with pytest.raises((NotReplicable, TransactionConflict)):
        one.run(f"{HIDDEN}; {after}; COMMIT")
    one.run("ROLLBACK")
    assert made(hosts) == [0, 0]


def test_a_transaction_that_only_locks_a_table_commits(hosts):
    hosts[0].run("CREATE TABLE first (n int)")
    hosts[0].run("INSERT INTO first VALUES (0)")
    with transaction.atomic(hosts[0].alias):
        hosts[0].run("LOCK first")  # which gives the transaction an ID, as a write does


def test_a_query_outside_a_transaction_is_repeated_on_every_host(hosts):
    hosts[0].run(CREATE)
    assert hosts[0].run(HIDDEN) == [(1,)]
    assert made(hosts) == [1, 1]


@pytest.mark.parametrize("leader", ["postgresql"], indirect=True)
def test_a_command_with_such_a_change_fails(leader):
    commands.run_sql(sql=CREATE)
    with pytest.raises(CommandFailed, match=REFUSAL):
        commands.run_sql.propose(sql="INSERT INTO t VALUES (### 1)")
    assert commands.run_sql.propose(sql="SELECT count(*) FROM pg_class WHERE relname = 'made'") == (0,)
