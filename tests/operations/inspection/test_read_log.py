"""The names of columns come from this host's database. tests/management/raft/test_log.py tests reading entries."""

import sqlite3
from contextlib import closing

from django.db import connection

from raftlog.client.node_log import use_log
from raftlog.client.transaction_log import InlineLog
from raftlog.operations.inspection.read_log import columns_of
from tests.apply.conftest import migrated_sqlite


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
