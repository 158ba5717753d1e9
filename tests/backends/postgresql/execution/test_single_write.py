"""A transaction makes as many round trips to the primary as on the stock backend (rule: single writes)."""

from contextlib import closing, nullcontext

import psycopg
import pytest
from django.db import DataError, Error, IntegrityError, transaction
from django.test.utils import CaptureQueriesContext

from raftlog.apply.transactions.write_set import Replay, decode_write_set
from raftlog.backends.postgresql.execution import large_statements as large_execution
from raftlog.backends.postgresql.execution import single_write
from raftlog.backends.postgresql.sessions import catalog_cache
from raftlog.sql import large_statements, tokens
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect, require_prepared_transactions
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

ADD = "UPDATE worded SET n = n + 1 WHERE word = %s"
WRITES = [
    (ADD, "a"),
    ("UPDATE worded SET n = n + 1 WHERE n >= %s -- not by key", 0),
    ("INSERT INTO parent (rank) VALUES (%s) RETURNING rank;", 5),
    ("DELETE FROM parent WHERE id = (SELECT max(id) FROM parent WHERE rank = %s)", 5),
]


@pytest.fixture(scope="module")
def shared(django_db_blocker):
    with (
        django_db_blocker.unblock(),
        closing(PostgreSQLBackendCluster(2, f"{SCHEMA}INSERT INTO worded VALUES ('a', 0)")) as made,
    ):
        require_prepared_transactions(made.primary.replica.connection)
        yield made


@pytest.fixture
def cluster(shared, monkeypatch):
    monkeypatch.setattr(single_write, "_unmatched", set())
    monkeypatch.setattr(large_execution, "_with_many_rows", set())
    yield shared
    shared.assert_equal()
    admin = shared.primary.replica.connection
    assert not admin.execute("SELECT FROM pg_prepared_xacts WHERE database = current_database()").rowcount
    assert not admin.execute("TABLE raftlog.markers").rowcount


@pytest.fixture
def follower(cluster):
    """Its connection has a session on the primary, and has read the catalog."""
    host = next(each for each in cluster.hosts if each is not cluster.primary)
    with transaction.atomic(host.alias):
        for write in WRITES:
            host.run(*write)
    with transaction.atomic(host.alias):  # writes read only a part of what a query needs
        host.run("SELECT FROM parent")
    return host


@pytest.fixture
def round_trips(tmp_path):
    def count(pgconn, run):
        with (path := tmp_path / "trace").open("w") as trace:
            pgconn.trace(trace.fileno())
            run()
            pgconn.untrace()
        return path.read_text(errors="replace").count("\tReadyForQuery\t")

    return count


def on_primary(host):
    return host.local_transaction.router.last.connection.pgconn


@pytest.mark.parametrize(
    "statements", [WRITES, [("SELECT n FROM worded WHERE word = %s", "a")]], ids=["writes", "query"]
)
def test_a_transaction_makes_no_more_round_trips_than_on_stock(cluster, follower, round_trips, statements):
    def run():
        with transaction.atomic(follower.alias):
            for statement in statements:
                follower.run(*statement)

    def run_on_stock():
        for sql, value in statements:
            psycopg.ClientCursor(stock).execute(sql, [value])
        stock.rollback()  # it makes the same round trip as a commit, which no log would see

    with connect(cluster.primary.connection.settings_dict) as stock:
        stock.execute("SET raftlog.capture = off")
        stock.autocommit = False
        expected = round_trips(stock.pgconn, run_on_stock)
    assert round_trips(on_primary(follower), run) == expected == len(statements) + 2


def test_a_single_write_makes_one_round_trip_and_has_only_its_own_result(follower, round_trips):
    results = []
    with CaptureQueriesContext(follower.connection) as queries:
        counts = [
            round_trips(on_primary(follower), lambda write=write: results.append(follower.run(*write)))
            for write in WRITES
        ]
    assert (counts, results) == ([1] * 4, [1, 1, [(5,)], 1])
    assert queries[0]["sql"] == ADD % "'a'"


def test_a_single_write_that_matches_nothing_has_no_entry_and_is_not_prepared_again(
    cluster, follower, tmp_path, round_trips
):
    before, prepares = len(cluster.entries), []
    for _ in range(2):
        round_trips(on_primary(follower), lambda: follower.run(ADD, "missing"))
        prepares.append("PREPARE TRANSACTION" in (tmp_path / "trace").read_text(errors="replace"))
    assert (prepares, len(cluster.entries)) == ([True, False], before)


def test_a_single_write_that_only_uses_a_sequence_moves_it_on_all_hosts(cluster, follower):
    follower.run("INSERT INTO parent (name) VALUES ('taken')")
    assert follower.run("INSERT INTO parent (name) VALUES ('taken') ON CONFLICT DO NOTHING") == 0
    first, second = (
        host.replica.connection.execute("SELECT last_value FROM parent_id_seq").fetchall() for host in cluster.hosts
    )
    assert first == second


def test_a_single_write_checks_deferred_constraints(follower):
    with pytest.raises(IntegrityError, match="foreign key"):
        follower.run("INSERT INTO child (parent_id) VALUES (%s)", -1)


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize(
    "sql", ["UPDATE worded SET missing = 1", "UPDATE worded SET n = = 1", "UPDATE worded SET n = 1 / 0"]
)
def test_an_error_quotes_only_the_applications_statement(cluster, follower, sql, in_transaction):
    with pytest.raises(psycopg.Error) as expected:
        cluster.primary.replica.connection.execute(sql)
    if in_transaction:
        follower.run("BEGIN")
    with pytest.raises(Error) as caught:
        follower.run(sql)
    status = follower.connection.connection.info.transaction_status.name
    follower.run("ROLLBACK")
    assert (str(caught.value), status) == (str(expected.value), "INERROR" if in_transaction else "IDLE")


def test_a_single_write_notices_a_trigger_that_another_host_has_added(cluster, follower):
    cluster.primary.run(
        "CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN CREATE TABLE made (); RETURN NEW; END'; "
        "CREATE TRIGGER noted BEFORE UPDATE ON worded FOR EACH ROW EXECUTE FUNCTION noted()"
    )
    assert follower.run(ADD, "a") == 1
    follower.run("DROP TABLE made; DROP FUNCTION noted CASCADE")  # the follower cannot apply this without the table


def test_a_single_write_continues_on_a_new_session_if_the_idle_one_was_lost(cluster, follower):
    admin, pid = cluster.primary.replica.connection, follower.local_transaction.router.last.pid
    admin.execute("SELECT pg_terminate_backend(%s)", [pid])
    wait_until(lambda: not admin.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).rowcount)
    assert follower.run(ADD, "a") == 1


def test_a_single_write_moves_to_a_new_primary_although_its_host_still_confirms_the_old_one(
    cluster, follower, monkeypatch
):
    epoch = cluster.epoch
    cluster.elect(cluster.primary)
    answers = iter([epoch])
    monkeypatch.setattr(follower, "confirm_primary", lambda: next(answers, cluster.epoch))
    assert follower.run(ADD, "a") == 1


def test_a_single_write_of_many_rows_is_restarted_and_replicated_as_sql(cluster, follower, monkeypatch):
    follower.run("INSERT INTO pair VALUES (1, 'a', 0), (2, 'a', 0), (3, 'a', 0)")
    monkeypatch.setattr(large_statements, "LARGE_ROWS", 2)
    assert follower.run("UPDATE pair SET v = v + 1") == 3
    assert [type(step) for step in decode_write_set(cluster.entries[-1]).steps] == [Replay]


def test_a_sequence_goes_back_on_all_hosts_although_the_primarys_metadata_is_behind(cluster, follower, monkeypatch):
    follower.run("SELECT setval('child_id_seq', 100)")
    monkeypatch.setattr(follower, "read_index", lambda: len(cluster.entries))
    with transaction.atomic(follower.alias):
        follower.run("SELECT 1")
        current = follower.local_transaction.current
        current.begun = current.begun._replace(base=1)
        follower.run("SELECT setval('child_id_seq', 50)")
    assert follower.replica.connection.execute("SELECT last_value FROM child_id_seq").fetchall() == [(50,)]


def test_a_bulk_update_of_a_new_length_is_not_tokenized(follower, monkeypatch):
    def update(length):
        branches = 'WHEN ("worded"."word" = %s) THEN %s ' * length
        condition = f'"worded"."word" IN ({", ".join(["%s"] * length)})'
        sql = f'UPDATE "worded" SET "n" = CASE {branches}ELSE NULL END WHERE {condition}'
        assert follower.run(sql, *["a", length] * length, *["a"] * length) == 1

    update(60)
    texts, tokenize = [], tokens._tokens
    monkeypatch.setattr(tokens, "_tokens", lambda sql, pattern: texts.append(sql) or tokenize(sql, pattern))
    update(61)
    assert [sql for sql in texts if "CASE" in sql] == []


@pytest.mark.parametrize("lists_keys", [False, True])
def test_a_write_that_is_too_large_for_one_message_is_not_captured_twice(follower, tmp_path, round_trips, lists_keys):
    keys = list(range(1_000, 3_000))
    follower.run("INSERT INTO child (id, note) SELECT unnest(%s), repeat('x', 100)", keys)
    condition = f"IN ({', '.join(['%s'] * len(keys))})" if lists_keys else "BETWEEN %s AND %s"
    sql = f'UPDATE "child" SET "note" = \'new\' || \'note\' WHERE "child"."id" {condition}'
    round_trips(on_primary(follower), lambda: follower.run(sql, *(keys if lists_keys else [keys[0], keys[-1]])))
    captured = (tmp_path / "trace").read_text(errors="replace").count("newnote")
    assert len(keys) <= captured <= len(keys) + single_write.MAX_ROWS
    assert follower.run("DELETE FROM child WHERE note = 'newnote'") == len(keys)


@pytest.fixture
def children(follower, monkeypatch):
    """A thousand rows, of which 600 make a large statement."""
    follower.run("INSERT INTO child (id, note) SELECT n, 'old' FROM generate_series(1001, 2000) AS n")
    monkeypatch.setattr(large_statements, "LARGE_ROWS", 600)
    yield
    follower.run("DELETE FROM child WHERE id > 1000")


def steps_of_last_entry(cluster):
    return {type(step) for step in decode_write_set(cluster.entries[-1]).steps}


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_large_statement_captures_few_rows_in_vain_and_none_the_next_time(
    cluster, follower, children, round_trips, tmp_path, in_transaction
):
    def run():
        with transaction.atomic(follower.alias) if in_transaction else nullcontext():
            assert follower.run("UPDATE child SET note = 'new' || 'note' WHERE id > %s; ", 1000) == 1000

    captured = []
    for _ in range(2):
        round_trips(on_primary(follower), run)
        captured.append((tmp_path / "trace").read_text(errors="replace").count(",newnote"))
        assert steps_of_last_entry(cluster) == {Replay}
    assert captured[0] <= 2 * single_write.MAX_ROWS  # an image before and after each row
    assert captured[1] == 0


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE child AS c SET note = 'new' WHERE c.id + 0 > {}",
        "DELETE FROM ONLY child WHERE id + 0 > {} -- a comment",
        "INSERT INTO pair SELECT id, 'x', 0 FROM child WHERE id + 0 > {}",
    ],
)
@pytest.mark.parametrize(("above", "is_large"), [(1399, True), (1400, False)])
def test_only_the_number_of_rows_makes_a_statement_large(cluster, follower, children, sql, above, is_large):
    """The planner expects a third of the rows for each of these conditions."""
    with transaction.atomic(follower.alias):
        assert follower.run(sql.format(above)) == 2000 - above
        locks = follower.run("SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'ShareRowExclusiveLock'")
    assert (Replay in steps_of_last_entry(cluster), bool(locks)) == (is_large, is_large)
    follower.run("DELETE FROM pair WHERE y = 'x'")


def test_a_statement_whose_rows_cannot_be_counted_raises_its_own_error(follower, children):
    sql = "UPDATE child SET note = 'new' WHERE 1 / (id - %s) < 2"
    assert follower.run(sql, -1) >= 1000
    with pytest.raises(DataError, match="division by zero"), transaction.atomic(follower.alias):
        follower.run(sql, 2000)


def test_a_new_connection_needs_one_round_trip_more_than_on_stock_for_each_session(follower, monkeypatch):
    """Each message is counted, with its session. Django sets the time zone, which the primary's session needs too."""
    sent, execute = [], psycopg.Cursor.execute

    def count(cursor, query, *arguments, **options):
        sent.append(cursor.connection)
        return execute(cursor, query, *arguments, **options)

    monkeypatch.setattr(catalog_cache, "MAX_AGE", 600.0)
    follower.run("SELECT FROM worded")
    monkeypatch.setitem(vars(follower.connection), "timezone_name", "Asia/Tokyo")
    follower.connection.close()
    with monkeypatch.context() as patched:
        patched.setattr(psycopg.Cursor, "execute", count)
        follower.run("SELECT FROM worded")
        assert len(sent) == 3  # the session's description, the time zone and the query
        with transaction.atomic(follower.alias):
            assert follower.run("SHOW TimeZone") == [("Asia/Tokyo",)]
            assert len([each for each in sent if each is not sent[0]]) == 3  # the description, BEGIN and the query
    follower.connection.close()


@pytest.mark.parametrize(
    ("mode", "value"), [("READ WRITE", "many"), ("READ WRITE", 2**40), ("READ ONLY", None)], ids=str
)
def test_a_statement_that_was_large_before_raises_the_same_error(follower, children, mode, value):
    sql = "UPDATE child SET parent_id = %s WHERE id > 1000"

    def error():
        with transaction.atomic(follower.alias):
            follower.run(f"SET TRANSACTION {mode}")
            with pytest.raises(Error) as raised:
                follower.run(sql, value)
            transaction.set_rollback(True, follower.alias)
        return type(raised.value), str(raised.value)

    large_execution._with_many_rows.clear()
    first = error()
    assert follower.run(sql, None) == 1000
    assert error() == first


@pytest.mark.parametrize("rows", [200, 1000])
def test_a_statement_takes_each_value_of_a_seeded_generator_once(follower, children, rows):
    sql = "UPDATE child SET note = random() WHERE CASE WHEN id > %s THEN random() < 2 END"
    with transaction.atomic(follower.alias):
        follower.run("SELECT setseed(0.5)")
        expected = follower.run("SELECT random() FROM generate_series(0, 2 * %s)", rows)[-1:]
        for _ in range(2):
            follower.run("SELECT setseed(0.5)")
            assert follower.run(sql, 2000 - rows) == rows
            assert follower.run("SELECT random()") == expected
    follower.connection.close()  # the seed has pinned it


@pytest.mark.parametrize("sql", ["INSERT INTO outside VALUES (1)", "DELETE FROM outside", "TRUNCATE outside"])
def test_a_write_to_a_table_without_capture_fails(cluster, follower, sql):
    admin = cluster.primary.replica.connection
    admin.execute("CREATE TABLE outside AS SELECT 0 AS n")
    try:
        with pytest.raises(Error, match=r"written to table \S*outside"), transaction.atomic(follower.alias):
            follower.run(sql)
        assert admin.execute("TABLE outside").fetchall() == [(0,)]
    finally:
        admin.execute("DROP TABLE outside")


def test_a_new_time_zone_keeps_the_settings_of_the_last_transaction(follower):
    with transaction.atomic(follower.alias):
        follower.run("SET work_mem = '5MB'")
    follower.run("SELECT set_config('TimeZone', %s, false)", "Asia/Tokyo")
    for block in (nullcontext(), transaction.atomic(follower.alias)):
        with block:
            settings = follower.run("SELECT current_setting('work_mem'), current_setting('TimeZone')")
            assert settings == [("5MB", "Asia/Tokyo")]
    follower.connection.close()


@pytest.mark.parametrize("assignment", ["parent_id = 'many'", "missing = 1", "parent_id = 1 / 0", "parent_id = = 1"])
def test_a_statement_raises_the_same_error_inside_a_savepoint(cluster, follower, assignment):
    sql = f"UPDATE child SET {assignment} WHERE id > 1000 -- may be large"
    with pytest.raises(psycopg.Error) as expected:
        cluster.primary.replica.connection.execute(sql)

    with transaction.atomic(follower.alias):
        follower.run(ADD, "a")
        with transaction.atomic(follower.alias):
            with pytest.raises(Error) as raised:
                follower.run(sql)
            with pytest.raises(Error, match="current transaction is aborted"):
                follower.run("SELECT 1")
            transaction.set_rollback(True, follower.alias)
        assert follower.run(ADD, "a") == 1
    assert str(raised.value) == str(expected.value)
