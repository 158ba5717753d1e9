"""Write sets have known hashes and keep the order of changes. They merge changes only if the result is the same."""

import random
import sqlite3

import pytest

from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.write_set import (
    DELETE,
    FOREIGN_KEYS_OFF,
    FORMAT,
    HAS_STATEMENTS,
    INSERT,
    UPDATE,
    Deletes,
    Inserts,
    RowChanges,
    Statement,
    Updates,
    WriteSet,
    decode_write_set,
    encode_write_set,
    is_same,
    row_hash,
)
from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.exceptions.consensus import InvalidEntry
from tests.apply.transactions.captured import as_captured

# Snapshot -> BLAKE2b-128 of its msgpack array. They are part of the entry's format: a change here breaks clusters.
VECTORS = [
    ([], "7a9e3d48316709a334376b83e845f6fb"),
    ([None], "7667db628e449970e1eacb05ff47501c"),
    ([0, 1, -1, 127, 128, 2**63 - 1, -(2**63)], "e34ea8bece1bfb47caf0ed0a6bc700d4"),
    ([0.0, -0.0, 1.5, float("inf")], "1547189c1deaa79146e56db33c7f5369"),
    (["", "ü", "a\0b"], "53ec948eee48e9d1bab1ccca97e94fc9"),
    ([b"", b"\x00\xff"], "00010932f50cb298a9adbe560615a54c"),
    ([1, "name", None, 2.5, b"x"], "a850b62c0c1070b8e63948db280fc2fa"),
]


TABLE = 1  # the number that capture has given to the table t


@pytest.fixture
def table_schema():
    """The schema of a table with a key, a unique column, and two others. Rows in these tests are (id, u, a, b)."""
    connection = sqlite3.connect(":memory:")
    connection.execute("CREATE TABLE t (id integer PRIMARY KEY, u text UNIQUE, a integer, b text)")
    yield Schema(connection).table("t")
    connection.close()


def build(table_schema, *changes):
    """The steps of captured changes: (kind, TABLE, row). For an UPDATE, the row is the old one and then the new one."""
    builder = StepBuilder({TABLE: table_schema})
    builder.add_all(map(as_captured, changes))
    return builder


@pytest.mark.parametrize(("image", "expected"), VECTORS, ids=[repr(image) for image, _ in VECTORS])
def test_a_row_always_has_the_same_hash(image, expected):
    assert row_hash(image).hex() == expected
    assert row_hash(tuple(image)).hex() == expected


@pytest.mark.parametrize(
    ("left", "right", "same"),
    [(1, 1, True), (1, 1.0, False), ("1", 1, False), ("1", b"1", False), (0.0, -0.0, False), (None, 0, False)],
)
def test_values_are_the_same_if_they_are_stored_identically(left, right, same):
    assert is_same(left, right) is same
    assert (row_hash([left]) == row_hash([right])) is same
    updates = RowChanges(UPDATE, TABLE, old=[(1, left), (2, "a"), (3, "a")], new=[(1, right), (2, "a"), (4, "a")])
    assert updates.changed_columns() == [() if same else (1,), (), (0,)]


def test_neighbouring_changes_of_one_kind_are_one_step(table_schema):
    builder = build(
        table_schema,
        (INSERT, TABLE, (1, "x", 1, "p")),
        (INSERT, TABLE, (2, "y", 2, "q")),
        (DELETE, TABLE, (3, "z", 3, "r")),
        (INSERT, TABLE, (4, "w", 4, "s")),
    )
    assert builder.steps == [
        Inserts(0, [[1, "x", 1, "p"], [2, "y", 2, "q"]]),
        Deletes(0, [[3, row_hash([3, "z", 3, "r"])]]),
        Inserts(0, [[4, "w", 4, "s"]]),
    ]
    assert builder.tables == [("t", table_schema.digest)]


def test_an_update_holds_the_changed_columns_only(table_schema):
    builder = build(table_schema, (UPDATE, TABLE, (1, "x", 1, "p", 1, "x", 2, "p")))
    assert builder.steps == [Updates(0, [2], [[1, row_hash([1, "x", 1, "p"]), 2]])]


def test_later_changes_go_into_earlier_ones_where_no_unique_column_is_involved(table_schema):
    builder = build(
        table_schema,
        (INSERT, TABLE, (1, "x", 1, "p")),
        (UPDATE, TABLE, (5, "v", 0, "", 5, "v", 1, "")),
        (UPDATE, TABLE, (1, "x", 1, "p", 1, "x", 2, "q")),
        (UPDATE, TABLE, (5, "v", 1, "", 5, "v", 2, "")),
    )
    assert builder.steps == [
        Inserts(0, [[1, "x", 2, "q"]]),
        Updates(0, [2], [[5, row_hash([5, "v", 0, ""]), 2]]),
    ]


def test_changes_of_unique_columns_keep_their_order(table_schema):
    builder = build(
        table_schema,
        (UPDATE, TABLE, (1, "x", 0, "", 1, None, 0, "")),
        (UPDATE, TABLE, (2, "y", 0, "", 2, "x", 0, "")),
        (UPDATE, TABLE, (1, None, 0, "", 1, "y", 0, "")),
    )
    assert builder.steps == [
        Updates(
            0,
            [1],
            [[1, row_hash([1, "x", 0, ""]), None], [2, row_hash([2, "y", 0, ""]), "x"], [1, b"", "y"]],
        )
    ]


def test_what_the_write_set_made_itself_has_no_hash(table_schema):
    builder = build(table_schema, (INSERT, TABLE, (1, "x", 1, "p")), (DELETE, TABLE, (1, "x", 1, "p")))
    assert builder.steps == [Inserts(0, [[1, "x", 1, "p"]]), Deletes(0, [[1, b""]])]


def test_an_update_after_a_change_of_the_key_names_the_new_key(table_schema):
    builder = build(
        table_schema, (UPDATE, TABLE, (1, "x", 0, "", 9, "x", 0, "")), (UPDATE, TABLE, (9, "x", 0, "", 9, "x", 1, ""))
    )
    assert builder.steps == [Updates(0, [0], [[1, row_hash([1, "x", 0, ""]), 9]]), Updates(0, [2], [[9, b"", 1]])]


def test_an_update_to_the_same_values_changes_nothing_and_still_certifies_the_row(table_schema):
    """Its step has no columns. It has the hash of the old row, which every host compares with its own."""
    builder = build(table_schema, (UPDATE, TABLE, (1, "x", 1, "p", 1, "x", 1, "p")))
    assert not builder.changes_anything
    assert builder.steps == [Updates(table=0, columns=[], rows=[[1, row_hash([1, "x", 1, "p"])]])]


def test_nothing_is_merged_across_a_schema_statement(table_schema):
    statement = Statement("ALTER TABLE t ADD c", [])
    builder = build(
        table_schema, (INSERT, TABLE, (1, "x", 1, "p")), statement, (UPDATE, TABLE, (1, "x", 1, "p", 1, "x", 2, "p"))
    )
    assert builder.steps == [Inserts(0, [[1, "x", 1, "p"]]), statement, Updates(0, [2], [[1, b"", 2]])]


def random_changes(rng):
    """Yield runs of changes of one kind, in which the same rows change again and again."""
    rows = {key: (key, None, 0, "") for key in range(4)}
    for operation in rng.choices([INSERT, UPDATE, UPDATE, DELETE], k=8):
        columns = rng.sample(range(4), rng.randint(0, 2))
        for key in rng.choices(range(8), k=8):
            if operation == INSERT and key not in rows:
                rows[key] = (key, None, 0, "")
                yield INSERT, TABLE, rows[key]
            elif operation == DELETE and key in rows:
                yield DELETE, TABLE, rows.pop(key)
            elif operation == UPDATE and key in rows:
                new = tuple(rng.randrange(8) if at in columns else value for at, value in enumerate(rows[key]))
                if new[0] == key or new[0] not in rows:
                    yield UPDATE, TABLE, rows.pop(key) + new
                    rows[new[0]] = new


def test_rows_that_are_added_together_give_the_same_steps_as_one_by_one(table_schema):
    for seed in range(200):
        one_by_one = list(random_changes(random.Random(seed)))
        changes = Changes()
        for operation, table, values in one_by_one:
            changes.append_row((operation, table, (), values))
        together = list(changes)
        assert len(together) <= 8
        assert build(table_schema, *together).steps == build(table_schema, *one_by_one).steps


def test_encoding_keeps_every_value_and_type(table_schema):
    row = [2**63 - 1, "text\0", -0.0, b"\xff"]
    write_set = WriteSet(
        format=FORMAT,
        base=7,
        flags=FOREIGN_KEYS_OFF | HAS_STATEMENTS,
        tables=[("t", table_schema.digest)],
        steps=[Inserts(0, [row]), Statement("DROP TABLE x", [], {"legacy_alter_table": "1"})],
        read_tables=["r"],
        read_rows=[[0, 4]],
    )
    found = decode_write_set(encode_write_set(write_set))
    assert found == write_set
    assert [type(value) for value in found.steps[0].rows[0]] == [int, str, float, bytes]
    assert found.is_schema
    assert found.foreign_keys_off
    assert found.row_count == 1


OTHER_FORMAT = WriteSet(format=99, base=0, flags=0, tables=[], steps=[], read_tables=[], read_rows=[])


@pytest.mark.parametrize("body", [b"", b"\xc0", encode_write_set(OTHER_FORMAT)])
def test_what_is_not_a_write_set_is_refused(body):
    with pytest.raises(InvalidEntry):
        decode_write_set(body)
