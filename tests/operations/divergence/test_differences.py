"""Rows that differ between two databases are found at any index."""

import pytest

from raftlog.apply.transactions.write_set import row_hash
from raftlog.operations.divergence import differences
from raftlog.operations.divergence.differences import row_difference, row_differences
from raftlog.operations.divergence.row_requests import reading
from raftlog.operations.divergence.table_sums import remainders
from raftlog.operations.inspection.secrets import hide


def compare(here, there, table):
    return row_differences(reading(here.reader), there.read_rows, table)


def tables_at_fault(database):
    return [name for name, _, found in remainders(database.reader, lambda: None) if found.is_edit]


def test_equal_databases_have_no_differences(two):
    here, there = two
    assert [compare(here, there, table) for table in ("t", "pair", "plain")] == [[], [], []]
    assert tables_at_fault(here) == tables_at_fault(there) == []


@pytest.mark.parametrize(
    ("table", "sql", "key", "here_value", "there_value"),
    [
        ("t", "UPDATE t SET v = 'x' WHERE id = 17", [17], {"id": 17, "v": "x"}, {"id": 17, "v": "v17"}),
        ("t", "DELETE FROM t WHERE id = 49", [49], None, {"id": 49, "v": "v49"}),
        ("t", "INSERT INTO t VALUES (99, 'new')", [99], {"id": 99, "v": "new"}, None),
        ("t", "INSERT INTO t VALUES (-1, 'new')", [-1], {"id": -1, "v": "new"}, None),
        ("t", "UPDATE t SET v = x'7631' WHERE id = 1", [1], {"id": 1, "v": b"v1"}, {"id": 1, "v": "v1"}),
        (
            "pair",
            "UPDATE pair SET v = NULL WHERE y = 'y8'",
            [3, "y8"],
            {"x": 3, "y": "y8", "v": None},
            {"x": 3, "y": "y8", "v": b"\x08"},
        ),
        ("plain", "UPDATE plain SET v = 0 WHERE rowid = 9", [9], {"rowid": 9, "v": 0}, {"rowid": 9, "v": 4.5}),
    ],
)
def test_a_row_that_differs_is_named_with_both_values(two, table, sql, key, here_value, there_value):
    here, there = two
    here.raw.execute(sql)
    (found,) = compare(here, there, table)
    assert (found.table, found.key, found.here, found.there) == (table, key, here_value, there_value)
    (mirrored,) = compare(there, here, table)
    assert (mirrored.here, mirrored.there) == (there_value, here_value)
    assert (tables_at_fault(here), tables_at_fault(there)) == ([table], [])


def test_rows_that_a_node_has_yet_to_write_do_not_count_as_different(two):
    here, there = two
    there.apply("t", [[10, row_hash((10, "v10")), "moved"], [11, row_hash((11, "v11")), "moved"]], updates=True)
    there.apply("t", [[1000 + n, "more"] for n in range(30)])
    assert compare(here, there, "t") == compare(there, here, "t") == []
    here.raw.execute("UPDATE t SET v = 'by hand' WHERE id = 12")
    assert [row.key for row in compare(here, there, "t")] == [[12]]
    # Both databases have changed the row. The difference is certain only when both are at one index.
    here.raw.execute("UPDATE t SET v = 'by hand' WHERE id = 10")
    assert row_difference(here.read_rows, there.read_rows, "t", [10]) is None
    for _ in range(2):
        here.apply("plain", [[1000 + here.index, 1]])
    assert row_difference(here.read_rows, there.read_rows, "t", [10]).here == {"id": 10, "v": "by hand"}


def test_a_table_that_is_gone_or_new_is_at_fault(two):
    here, there = two
    here.raw.execute("DROP TABLE t")
    here.raw.execute("CREATE TABLE other (id integer PRIMARY KEY)")
    here.raw.execute("INSERT INTO other VALUES (1)")
    assert tables_at_fault(here) == ["other", "t"]
    assert len(compare(here, there, "t")) == differences.MAX_ROWS


def test_a_key_is_hidden_if_its_column_has_a_secret_name(two):
    a, b = two
    for database in two:
        database.raw.execute("CREATE TABLE invite (token text, team integer, PRIMARY KEY (team, token)) WITHOUT ROWID")
    b.raw.execute("INSERT INTO invite VALUES ('sesame', 7)")
    for here, there in ((a, b), (b, a)):
        [found] = row_differences(here.read_rows, there.read_rows, "invite")
        assert found.key == [7, hide("sesame")]
