"""A query waits for exactly the marked tables that it may read (rule: read leases).

The marks come from the entries that the writes have really proposed, so both sides must agree on the names of tables.
"""

import itertools
import math
from functools import reduce
from operator import or_

import pytest
from django.db import connection, transaction

from raftlog.apply.transactions.changed_tables import marks_of_transaction
from raftlog.backends.sqlite3.interceptor import MAX_ROWS_AHEAD
from raftlog.raft.consensus.entries import TRANSACTION
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.table_marks import EVERYTHING
from tests.backends import postgresql
from tests.client.one_node import one_node, sqlite_settings
from tests.marks import POSTGRESQL, VENDORS

LONG_NAME = "n" * 63
SCHEMA = [
    "CREATE TABLE hot (id integer PRIMARY KEY, n integer)",
    "CREATE TABLE cold (id integer PRIMARY KEY, n integer)",
    'CREATE TABLE "Odd.""Name" (id integer PRIMARY KEY)',
    "CREATE TABLE child (id integer PRIMARY KEY, hot_id integer REFERENCES hot ON DELETE CASCADE)",
    "CREATE VIEW seen AS SELECT * FROM hot",
]
OWN_SCHEMA = {
    "sqlite": ["CREATE TABLE counted (id integer PRIMARY KEY AUTOINCREMENT)"],
    "postgresql": [
        "CREATE FUNCTION hottest() RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM hot'",
        "CREATE FUNCTION heat(cold) RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM hot'",
        "CREATE TABLE whole (id integer PRIMARY KEY) PARTITION BY RANGE (id)",
        "CREATE TABLE part PARTITION OF whole DEFAULT",
        "CREATE TABLE parent (id integer PRIMARY KEY)",
        "CREATE TABLE heir (PRIMARY KEY (id)) INHERITS (parent)",
        "CREATE TABLE guarded (id integer PRIMARY KEY)",
        "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY if_hot ON guarded USING (EXISTS (SELECT FROM hot))",
        f"CREATE TABLE {LONG_NAME} (id integer PRIMARY KEY)",
    ],
}
WRITE_HOT = "INSERT INTO hot SELECT coalesce(max(id), 0) + 1, 0 FROM hot"
_schema_versions = itertools.count(1)


def run(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


@pytest.fixture(scope="module", params=VENDORS)
def node(request, tmp_path_factory, django_db_blocker):
    is_sqlite = request.param == "sqlite"
    database = sqlite_settings(tmp_path_factory.mktemp("tables")) if is_sqlite else postgresql.settings(0)
    with django_db_blocker.unblock(), one_node(database) as made:
        with transaction.atomic():
            for sql in SCHEMA + OWN_SCHEMA[request.param]:
                run(sql)
        yield made


def waits(node, query, after):
    """Whether the query asks the node while the entries of the statement `after` are marked."""
    node.read_lease, node.proposed = lambda: None, []
    run(after)
    assert node.proposed
    marks = [marks_of_transaction(each) if each[0] == TRANSACTION else EVERYTHING for each in node.proposed]
    lease = ReadLease(math.inf, reduce(or_, marks), next(_schema_versions))
    node.read_lease, node.reads = lambda: lease, 0
    run(query)
    return node.reads > 0


@pytest.mark.parametrize(
    "query",
    [
        "SELECT 1",
        "SELECT * FROM cold",
        "SELECT upper('a'), count(*) FROM cold JOIN child ON child.id = cold.n",
        "SELECT coalesce(a.n, 0), CAST(a.n AS varchar(9)) FROM (SELECT n, id FROM cold) a, child ORDER BY 1, 2",
    ],
)
def test_a_query_of_other_tables_does_not_wait(node, query):
    assert not waits(node, query, after=WRITE_HOT)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM hot",
        "select * from HOT",
        'SELECT * FROM "hot"',
        "SELECT (SELECT count(*) FROM/**/hot) FROM cold",
        "WITH c AS (SELECT * FROM hot) SELECT * FROM c",
        "SELECT * FROM seen",
        "SELECT * FROM raftlog_appliedindex",
    ],
)
def test_a_query_that_may_read_a_marked_table_waits(node, query):
    assert waits(node, query, after=WRITE_HOT)


def test_a_name_that_needs_quotes_has_the_same_mark_in_an_entry_and_in_a_query(node):
    assert waits(node, 'SELECT * FROM "Odd.""Name"', after='INSERT INTO "Odd.""Name" VALUES (1)')
    assert not waits(node, 'SELECT * FROM "Odd.""Name"', after=WRITE_HOT)


def test_rows_that_a_foreign_key_has_deleted_are_marked(node):
    run("INSERT INTO hot VALUES (-1, 0)")
    run("INSERT INTO child VALUES (1, -1)")
    assert waits(node, "SELECT * FROM child", after="DELETE FROM hot WHERE id = -1")


def test_a_change_to_the_schema_marks_everything_and_may_turn_a_table_into_a_view(node):
    assert waits(node, "SELECT 1", after="CREATE TABLE renamed (id integer PRIMARY KEY)")
    assert not waits(node, "SELECT * FROM renamed", after=WRITE_HOT)
    run("DROP TABLE renamed")
    run("CREATE VIEW renamed AS SELECT * FROM hot")
    assert waits(node, "SELECT * FROM renamed", after=WRITE_HOT)


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    ("query", "write"),
    [
        ("SELECT * FROM 'hot'", WRITE_HOT),
        ("SELECT * FROM main.[hot]", WRITE_HOT),
        ("SELECT 1 IN counted", "INSERT INTO counted DEFAULT VALUES"),
        ("SELECT * FROM sqlite_sequence", "INSERT INTO counted DEFAULT VALUES"),
        ("PRAGMA foreign_key_check", WRITE_HOT),
        ("SELECT * FROM cold, pragma_foreign_key_check", WRITE_HOT),
    ],
)
def test_sqlite_has_further_ways_to_read_a_table(node, query, write):
    assert waits(node, query, after=write)


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
def test_a_function_of_the_application_may_read_any_table_unlike_djangos(node):
    connection.ensure_connection()
    connection.connection.create_function("Looked_Up", 0, lambda: 1)
    assert waits(node, "SELECT looked_up()", after=WRITE_HOT)
    assert not waits(node, "SELECT md5('a') FROM cold", after=WRITE_HOT)


@pytest.mark.parametrize("node", [POSTGRESQL], indirect=True)
@pytest.mark.parametrize(
    ("query", "write"),
    [
        ("SELECT hottest()", WRITE_HOT),
        ("SELECT cold.heat FROM cold", WRITE_HOT),
        ("SELECT table_to_xml('hot', true, true, '')", WRITE_HOT),
        ("TABLE hot", WRITE_HOT),
        (r'SELECT * FROM U&"h\006ft"', WRITE_HOT),
        ("SELECT * FROM guarded", WRITE_HOT),
        ("SELECT * FROM whole", "INSERT INTO part VALUES (1)"),
        ("SELECT * FROM part", "INSERT INTO whole VALUES (2)"),
        ("SELECT * FROM parent", "INSERT INTO heir VALUES (1)"),
        (f"SELECT * FROM {LONG_NAME}_truncated", f"INSERT INTO {LONG_NAME} VALUES (1)"),
    ],
)
def test_postgresql_has_further_ways_to_read_a_table(node, query, write):
    assert waits(node, query, after=write)


@pytest.mark.parametrize("node", [POSTGRESQL], indirect=True)
def test_with_an_operator_of_the_project_any_query_may_read_any_table(node):
    run("CREATE FUNCTION hotter(int, int) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT count(*) > 0 FROM hot'")
    run("CREATE OPERATOR >>> (function = hotter, leftarg = int, rightarg = int)")
    try:
        assert waits(node, "SELECT 1 >>> 2", after=WRITE_HOT)
    finally:
        run("DROP FUNCTION hotter CASCADE")


@pytest.mark.parametrize("node", [POSTGRESQL], indirect=True)
@pytest.mark.parametrize(
    ("definition", "query"),
    [
        ("VIEW version AS SELECT * FROM hot", "SELECT * FROM cold, public.version"),
        ("FUNCTION by_hand() RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM hot'", "SELECT by_hand()"),
    ],
)
def test_a_name_that_another_program_has_created_since_may_read_any_table(node, definition, query):
    assert not waits(node, "SELECT * FROM cold", after=WRITE_HOT)
    with postgresql.connect(connection.settings_dict) as other:
        other.execute(f"CREATE {definition}")
    run(query)
    assert node.reads


@pytest.mark.parametrize("node", [POSTGRESQL], indirect=True)
def test_set_config_waits_for_the_tables_that_it_reads(node):
    assert waits(node, "SELECT set_config('app.n', n::text, false) FROM hot", after=WRITE_HOT)
    assert not waits(node, "SELECT set_config('app.n', '1', false)", after=WRITE_HOT)


@pytest.mark.parametrize("node", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("rows", "keeps_snapshot"), [(MAX_ROWS_AHEAD, False), (MAX_ROWS_AHEAD + 1, True)])
def test_a_result_keeps_its_snapshot_only_if_all_tables_are_fresh(node, rows, keeps_snapshot):
    numbers = f"WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up WHERE n < {rows}) SELECT n FROM up"
    run("DELETE FROM cold")
    run(f"INSERT INTO cold (id) {numbers}")
    assert waits(node, "SELECT * FROM cold", after=WRITE_HOT) == keeps_snapshot
    assert len(run("SELECT * FROM cold")) == rows
    run("DELETE FROM cold")
