"""The names of columns come from this host's database. tests/management/raft/test_log.py tests reading entries."""

import sqlite3
from contextlib import closing

from django.db import connection, transaction

from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.operations.inspection.entries import ALL_VALUES, change_line, describe_entry
from raftlog.operations.inspection.read_log import columns_of
from tests.apply.conftest import database, migrated_sqlite
from tests.apply.warehouse.models import Item
from tests.commands.conftest import leader

__all__ = ["database", "leader"]  # fixtures


def test_following_the_log_holds_no_transaction_open(tmp_path, django_db_blocker):
    """SQLite's write-ahead log would grow for as long as `raft log --follow` runs."""
    use_log("default", InlineLog())
    with django_db_blocker.unblock(), migrated_sqlite(tmp_path):
        with closing(connection.table_reader()) as reader, reader.snapshot() as snapshot:
            digest = snapshot.table_schema("warehouse_item").digest
        name = connection.settings_dict["NAME"]
        with columns_of("default") as find, closing(sqlite3.connect(name, timeout=0)) as other:
            assert "name" in find("warehouse_item", digest).names
            other.execute("PRAGMA user_version = 1")
            assert other.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone() == (0, 0, 0)


def commit(*statements):
    with transaction.atomic(), connection.cursor() as cursor:
        for sql in statements:
            cursor.execute(sql)


def changed_rows(leader, table):
    leader.settle()
    with columns_of("default") as find:
        items = [item for payload in leader.proposed for item in describe_entry(1, payload, find, ALL_VALUES)]
    changes = [change for item in items for change in item.get("changes", ())]
    return [change for change in changes if change.get("table") == table and change["operation"] != "counter"]


def test_old_entries_keep_their_column_names(leader):
    commit("CREATE TABLE part (size text, id text NOT NULL PRIMARY KEY, code text)")
    commit("INSERT INTO part VALUES ('S', 'p', 'a')")
    commit("ALTER TABLE part DROP COLUMN size")
    commit("UPDATE part SET code = 'b'")
    commit("ALTER TABLE part RENAME code TO token", "UPDATE part SET token = 'c'", "ALTER TABLE part ADD code text")
    commit("DELETE FROM part")
    assert [row.get("former_columns") for row in changed_rows(leader, "part")] == [
        ["size", "code"],
        ["code"],
        None,
        None,
    ]
    commit("DROP TABLE part")
    assert [change_line(row) for row in changed_rows(leader, "part")] == [
        "insert part size='S' id='p' code='a'",
        "update part id='p': code='b'",
        "update part id='p': token='c'",
        "delete part id='p'",
    ]


def test_a_table_that_is_older_than_the_log_keeps_its_column_names(database):
    Item.objects.create(name="nail")
    with closing(connection.table_reader()) as reader, reader.snapshot() as snapshot:
        digest = snapshot.table_schema("warehouse_item").digest
    commit("ALTER TABLE warehouse_item RENAME name TO title")
    with columns_of("default") as find:
        assert "name" in find("warehouse_item", digest).names
