"""Which conditions of a statement are certified by the values that they name."""

from unittest import mock

import pytest

from raftlog.apply.transactions.table_schema import MANY_VALUES
from raftlog.backends.sqlite3.optimistic.lookups import _Execution
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.sql.statements import describe
from tests.backends.sqlite3.people import hosts

__all__ = ["hosts"]  # the fixture


def test_lookups_begin_an_index_and_compare_by_value(hosts):
    schema = Schema(hosts[0].raw)
    # real and partial are left out, as is a table with a collation
    assert [lookup.columns for lookup in schema.table("person").lookups] == [("name",), ("team_id",)]
    assert [lookup.columns for lookup in schema.table("user").lookups] == [("team_id",)]


def keys_read(host, sql, parameters):
    """Return the keys of `person` that certify a statement, or None if the whole table does."""
    found = host.connection.local_transaction.dependencies.read_set.read_by(describe(sql), parameters)
    return None if found is None or found.tables else [key for _, key in found.rows if key != MANY_VALUES]


NAME, TEAM = '"person"."name"', '"person"."team_id"'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "parameters", "keys"),
    [
        (f"{NAME} = ?", ["a"], [("name", "a")]),
        (f"({NAME} = ?)", ["a"], [("name", "a")]),
        (f'({NAME} = ? AND NOT ("person"."id" = ?))', ["a", 3], [("name", "a")]),
        (
            f'("person"."age" > ? AND {TEAM} IN (?, ?) AND {NAME} IS NOT NULL)',
            [1, 7, 8],
            [("team_id", 7), ("team_id", 8)],
        ),
        (f'("person"."id" = ? AND {NAME} = ?)', [4, "a"], [(4,)]),
        (f'("person"."id" = ? AND {NAME} = ?)', ["4", "a"], [("name", "a")]),
        (f"({NAME} = ? OR {TEAM} = ?)", ["a", 7], [("name", "a"), ("team_id", 7)]),
        (f"{NAME} = ? AND {TEAM} = (SELECT 1)", ["a"], [("name", "a")]),
        (f"{TEAM} = ? AND {NAME} = ?", [7, "a"], [("name", "a")]),
        (f"age BETWEEN ? AND ? AND {TEAM} = ?", [1, 2, 7], [("team_id", 7)]),
        # what SQLite would compare otherwise than by value, or does not ask for a value of the row
        (f"{NAME} = ?", [3], None),
        (f"{NAME} = ?", [None], None),
        (f"{TEAM} = ?", ["7"], None),
        (f"{TEAM} = ?", [True], None),
        (f"NOT ({NAME} = ?)", ["a"], None),
        (f"NOT ({NAME} = ? AND {TEAM} = ?)", ["a", 7], None),
        (f'({NAME} = ? OR "person"."age" = ?)', ["a", 7], None),
        (f"{NAME} = ? OR age AND {TEAM} > ?", ["a", 7], None),
        (f"age BETWEEN 1 AND {TEAM} = ?", [7], None),
        (f"CASE WHEN age AND {TEAM} = ? AND age THEN 0 ELSE 1 END", [7], None),
        (f"CASE WHEN end AND {TEAM} = ? AND age THEN 0 ELSE 1 END", [7], None),
        (f"CASE WHEN age THEN 1 END OR CASE WHEN age THEN 1 END AND {TEAM} = ?", [7], None),
        (f"{TEAM} = ? AND offset = 1 OR age", [7], None),
        (f"(SELECT count(*) = 0 WHERE age AND {TEAM} = ?)", [7], None),
        (f"{TEAM} = ? IS FALSE", [7], None),
        (f"{TEAM} = ?2 AND age = ?1", [7, 8], None),
        (f"age = :a AND {TEAM} = ?", [7, 8], None),
        (f"{TEAM} = ? AND age IN person", [7], None),
        (f'{TEAM} = ? AND age = (SELECT max(age) FROM "person" U0)', [7], None),
        (f'{TEAM} = ? AND age = (SELECT max(age) FROM "person")', [7], None),
        (f"{TEAM} = ? AND age = (SELECT max(age) FROM person)", [7], None),
        (f'{TEAM} = ? UNION SELECT 1 FROM "person"', [7], None),
        (f"{NAME} LIKE ? ESCAPE '\\'", ["a"], None),
        (f"{NAME} = ? COLLATE NOCASE", ["a"], None),
        ('"person"."score" = ?', [1.0], None),
        ('"person"."age" = ?', [61], None),
        (f'{NAME} = "person"."mail"', [], None),
    ],
)
def test_a_condition_names_its_values_if_sqlite_compares_by_value(hosts, where, parameters, keys):
    assert keys_read(hosts[0], f'SELECT "person"."id" FROM "person" WHERE {where}', parameters) == keys


def test_parameters_before_the_condition_are_counted(hosts):
    sql = f'UPDATE "person" SET "age" = ?, "score" = ? WHERE ({TEAM} = ? AND "person"."age" > ?)'
    assert keys_read(hosts[0], sql, [1, 2.0, 7, 5]) == [("team_id", 7)]


def test_the_conditions_of_each_subquery_are_examined_once(hosts):
    subqueries = " AND ".join(f'EXISTS(SELECT 1 FROM "person" U{n} WHERE U{n}."name" = ?)' for n in range(50))
    names = [str(number) for number in range(50)]
    with mock.patch.object(_Execution, "_possible", autospec=True, side_effect=_Execution._possible) as examine:
        keys = keys_read(hosts[0], f'SELECT 1 FROM "person" WHERE {TEAM} = ? AND {subqueries}', [7, *names])
    assert set(keys) == {("team_id", 7), *(("name", name) for name in names)}
    assert examine.call_count == 51
