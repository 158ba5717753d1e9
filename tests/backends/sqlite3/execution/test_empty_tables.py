"""`flush` skips the empty tables, with the result of the stock backend."""

import pytest
from django.core.management.color import no_style
from django.db import OperationalError, connections

from raftlog.apply.transactions.write_set import decode_write_set
from tests.backends.conftest import ALIAS

TABLES = [f"table{number}" for number in range(4)]


@pytest.fixture
def database(make_database):
    database = make_database()
    for table in TABLES:
        database.run(f"CREATE TABLE {table} (id integer PRIMARY KEY AUTOINCREMENT)")
    return database


def flush(tables):
    operations = connections[ALIAS].ops
    operations.execute_sql_flush(operations.sql_flush(no_style(), tables, reset_sequences=True))


def counts(database):
    return [database.run(f"SELECT count(*) FROM {table}")[0][0] for table in TABLES]


def test_only_the_first_table_and_those_with_rows_are_written_but_all_are_read(database):
    database.run("INSERT INTO table2 VALUES (7)")
    flush(TABLES)
    assert counts(database) == [0, 0, 0, 0]
    assert database.local_transaction.capture.installed.keys() == {"table0", "table2"}
    assert {"table1", "table3"} <= set(decode_write_set(database.replica.entries[-1][1]).read_tables)
    database.assert_equal()


def test_the_counter_of_an_empty_table_is_reset(database):
    database.run("INSERT INTO table2 VALUES (7)")
    database.run("DELETE FROM table2")
    flush(TABLES)
    assert database.run("SELECT seq FROM sqlite_sequence WHERE name = 'table2'") == [(0,)]


def test_rows_that_a_trigger_adds_to_a_later_table_are_deleted(database):
    database.run(
        "CREATE TRIGGER audit AFTER DELETE ON table2 "
        "BEGIN INSERT INTO table1 VALUES (OLD.id); INSERT INTO table3 VALUES (OLD.id); END"
    )
    database.run("INSERT INTO table2 VALUES (7)")
    flush(TABLES)
    assert counts(database) == [0, 1, 0, 0]
    database.assert_equal()


def test_a_missing_table_rolls_the_flush_back(database):
    database.run("INSERT INTO table0 VALUES (7)")
    with pytest.raises(OperationalError, match="no such table: missing"):
        flush([*TABLES, "missing"])
    assert counts(database) == [1, 0, 0, 0]
