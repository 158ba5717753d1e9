"""Makes snapshots of a SQLite test database, and sets its applied index."""

import pytest
from django.db import transaction

from raftlog.apply.metadata.tables import ensure_tables
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots import make as snapshots
from tests.backends.conftest import ALIAS, end_with


def snapshot_of(database, path):
    return snapshots.make_snapshot(ALIAS, path, lambda index, term: LogBase(index=index, term=term))


@pytest.fixture
def replicated(make_database):
    """A database with raftlog's tables, a row, and the log's position at 7."""
    database = make_database()
    with database.connection.applying():
        ensure_tables(ALIAS)
        set_applied_index(database, 7)
    database.run("INSERT INTO parent (name, rank) VALUES ('first', 1)")
    return database


def set_applied_index(database, index, cluster_id="c" * 32):
    with database.connection.applying() as port, transaction.atomic(using=ALIAS):
        database.run(
            "UPDATE raftlog_appliedindex SET applied_index = %s, applied_term = 1, cluster_id = %s", index, cluster_id
        )
        end_with(port, index)
