"""A connection says whether it has a table, and whether the project has opened a transaction."""

from django.db import connection, transaction

from raftlog.apply.introspection import has_table, is_inside_transaction


def test_only_a_table_that_exists_is_found(database):
    assert has_table(connection, "warehouse_item")
    assert not has_table(connection, "warehouse_nothing")


def test_the_transaction_around_a_test_case_does_not_count(db):
    assert connection.in_atomic_block
    assert not is_inside_transaction(connection)
    with transaction.atomic():
        assert is_inside_transaction(connection)
