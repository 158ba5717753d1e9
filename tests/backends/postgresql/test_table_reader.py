"""Scans and comparison of PostgreSQL databases, row by row."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from raftlog.backends.postgresql.apply.applier import TransactionApplier
from raftlog.backends.postgresql.table_reader import TableReader
from raftlog.node.divergence import digest
from raftlog.operations.divergence import table_sums
from raftlog.operations.divergence.differences import row_differences
from raftlog.operations.divergence.row_requests import SumNextChunk, SumRows, reading
from raftlog.operations.divergence.table_reader import COMPUTED
from raftlog.operations.divergence.table_sums import remainders
from tests.backends.postgresql import SCHEMA, connect, settings
from tests.operations.divergence.databases import use_chunks_of
from tests.wire import over_the_wire

pytestmark = pytest.mark.postgresql

ROWS = """
INSERT INTO parent SELECT n, 'name ' || n, n FROM generate_series(1, 50) AS n;
INSERT INTO pair SELECT n % 5, 'y' || n, n / 2.0 FROM generate_series(1, 50) AS n;
INSERT INTO plain SELECT 'a' || n % 3, '{"n": 1}' FROM generate_series(1, 30) AS n;
"""


class Database:
    """A database whose rows are older than raftlog's tables."""

    def __init__(self, number: int, sql: str = SCHEMA + ROWS) -> None:
        made = settings(number)
        self.raw = connect(made)
        self.raw.execute(sql)
        TransactionApplier(self.raw.cursor(), "public").make_tables()
        self.raw.execute("UPDATE raftlog_appliedindex SET applied_index = 9")
        self.raw.execute("SET raftlog.capture = off")  # on purpose, by hand
        where = {"host": made["HOST"], "port": made["PORT"], "user": made["USER"], "dbname": made["NAME"]}
        self.reader = TableReader(where)

    def read_rows(self, request):
        return over_the_wire(request, reading(self.reader))

    def tables_at_fault(self):
        return [name for name, _, found in remainders(self.reader, lambda: None) if found.is_edit]

    def close(self):
        self.reader.close()
        self.raw.close()


@pytest.fixture
def two(monkeypatch):
    use_chunks_of(8, monkeypatch)
    databases = [Database(number) for number in range(2)]
    yield databases
    for database in databases:
        database.close()


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    ("table", "sql", "key", "here_value", "there_value"),
    [
        ("parent", "UPDATE parent SET rank = 7 WHERE id = 17", ["17"], {"rank": "7"}, {"rank": "17"}),
        ("parent", "DELETE FROM parent WHERE id = 9", ["9"], None, {"name": "name 9"}),
        ("parent", "INSERT INTO parent VALUES (99, NULL, 1)", ["99"], {"name": None}, None),
        ("pair", "UPDATE pair SET v = 0 WHERE y = 'y8'", ["3", "y8"], {"v": "0"}, {"v": "4"}),
        ("plain", "INSERT INTO plain VALUES ('new', NULL)", ["new", None], {"a": "new"}, None),
    ],
)
def test_a_row_changed_by_hand_is_named_with_both_values(two, table, sql, key, here_value, there_value):
    here, there = two
    assert here.tables_at_fault() == there.tables_at_fault() == []
    assert row_differences(reading(here.reader), there.read_rows, table) == []
    here.raw.execute(sql)
    assert (here.tables_at_fault(), there.tables_at_fault()) == ([table], [])
    (found,) = row_differences(reading(here.reader), there.read_rows, table)
    assert found.key == key
    for row, expected in ((found.here, here_value), (found.there, there_value)):
        assert (row is None) == (expected is None)
        assert expected is None or expected.items() <= row.items()


def test_a_digest_reads_every_row_and_agrees_with_the_sums_that_apply_keeps(two):
    """The digest reads one snapshot in chunks, with and without a primary key. It does not see later writes."""
    here, _ = two
    pinned = digest.PinnedReader(here.reader)
    snapshot = pinned.pin()
    here.raw.execute("DELETE FROM parent WHERE id > 20")
    kept = snapshot.stored_fingerprints()
    for table, rows in (("parent", 50), ("pair", 50), ("plain", 30)):
        assert table_sums.sum_rows(pinned.snapshot, table) == (rows, kept[table])
        assert SumRows(table, None, None).answer_from(pinned) == kept[table]
    first = SumNextChunk("parent", None).answer_from(pinned)
    assert SumRows("parent", None, first.last).answer_from(pinned) == first.sum


def test_a_truncate_after_the_snapshot_restarts_the_scan_instead_of_passing_for_an_edit(two, monkeypatch):
    here, _ = two
    # The table ends with the same rows, so its checksum stays valid.
    pending = ["CREATE TEMP TABLE saved AS TABLE plain; TRUNCATE plain; INSERT INTO plain TABLE saved"]
    remainder_of = table_sums.remainder_of

    def after_truncate(snapshot, table, pause):
        if table == "plain" and pending:
            here.raw.execute(pending.pop())
        return remainder_of(snapshot, table, pause)

    monkeypatch.setattr(table_sums, "remainder_of", after_truncate)
    assert here.tables_at_fault() == []
    assert pending == []
    here.raw.execute("TRUNCATE plain")
    assert here.tables_at_fault() == ["plain"]


VALUES = r"""
CREATE TYPE mood AS ENUM ('so, so');
CREATE DOMAIN flag AS bool;
CREATE TABLE no_columns ();
INSERT INTO no_columns DEFAULT VALUES;
CREATE TABLE kinds AS SELECT
    true AS a, 'x'::char(3) AS b, '10.0.0.1'::inet AS c, 'so, so'::mood AS d, '' AS e, 'a"\,)' AS "100%",
    '\x00'::bytea AS g, 'no_columns'::regclass AS h, true::flag AS i, '{"a": [1]}'::jsonb AS j, now() AS k,
    ARRAY['a b', NULL] AS l, 0.1::float8 AS m, '<a/>'::xml AS n, ROW()::no_columns AS o;
INSERT INTO kinds DEFAULT VALUES;
"""


def test_a_scan_reads_each_value_as_apply_does():
    with closing(Database(0, VALUES)) as database:
        found = {name: remainder for name, _, remainder in remainders(database.reader, lambda: None)}
    assert found == dict.fromkeys(["kinds", "no_columns"], (0, bytes(16)))


def test_a_scan_calls_the_slow_function_once_per_row():
    with closing(Database(0, VALUES)) as database, database.reader.snapshot() as snapshot:
        snapshot._cursor.execute("SET track_functions = 'pl'")
        rows = snapshot.images("kinds", None, None, 10)
        calls = snapshot._value("SELECT calls FROM pg_stat_xact_user_functions WHERE funcname = 'row_text'")
    assert calls == 2 * len(rows)  # a table without a key is also sorted by its text


def test_computed_values_were_last_written_when_their_rows_were(two, monkeypatch):
    """Otherwise nodes at different entries would seem to compute different values from the same rows."""
    with two[0].reader.snapshot() as snapshot:
        monkeypatch.setattr(snapshot._versions, "table", lambda name: Mock(changed=8 if name == "parent" else 0))
        assert snapshot.last_written("parent" + COMPUTED, ["1"]) == 8
