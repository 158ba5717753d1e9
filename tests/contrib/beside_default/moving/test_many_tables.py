"""The work that a move does for one table does not grow with the number of tables."""

from unittest import mock

import pytest
from django.apps import apps

from raftlog.contrib.beside_default.moving import location, losses, old_tables
from raftlog.contrib.beside_default.moving.definitions.definition import Definition
from raftlog.contrib.beside_default.moving.location import DatabaseView, MoveDirection
from raftlog.contrib.beside_default.moving.records import Record, Records, State

TABLES = [f"shop_table{number}" for number in range(20)]


def direction_with(state):
    """Return a direction in which both databases have such a record of each table."""
    view = DatabaseView("default")
    view._contents = Records(Record(state, 1, "moved.0", table).name for table in TABLES), set()
    return MoveDirection(view, view)


@pytest.mark.django_db
def test_the_target_is_read_once_to_free_the_names_of_all_tables():
    with mock.patch.object(location, "_exists", return_value=False) as reads:
        old_tables.free_names(direction_with(State.RETURNED), TABLES, apps)
    assert reads.call_count == 1


def test_the_names_that_an_interrupted_move_has_given_are_derived_once():
    direction = direction_with(State.LEAVING)
    comparison = losses._Comparison(direction)
    with mock.patch.object(direction.source, "retired_name", wraps=direction.source.retired_name) as derivations:
        for table in TABLES:
            sql = f"ON {table}_moved, shop_table1_moved, {table}_moved2"
            found = comparison._with_former_names(Definition("trigger", "audit", sql, create_sql=(sql,)))
            assert found.text == found.create_sql[0] == f"ON {table}, shop_table1, {table}_moved2"
    assert derivations.call_count == len(TABLES)
