"""A database whose rows a test can change and compare."""

import sqlite3

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import FORMAT, Inserts, Updates, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.inspection.table_reader import TableReader
from raftlog.operations.divergence import row_requests, table_sums
from raftlog.operations.divergence.row_requests import reading
from tests.wire import over_the_wire

SCHEMA = """
CREATE TABLE t (id integer PRIMARY KEY, v text);
CREATE TABLE pair (x integer, y text, v blob, PRIMARY KEY (x, y)) WITHOUT ROWID;
CREATE TABLE plain (v);
"""


def use_chunks_of(rows, monkeypatch):
    for module in (row_requests, table_sums):
        monkeypatch.setattr(module, "CHUNK", rows)


class Database:
    """A database that applies inserts and updates of table t."""

    def __init__(self, path):
        self.raw = sqlite3.connect(path, isolation_level=None)
        self.raw.execute("PRAGMA journal_mode = WAL")
        self.raw.executescript(SCHEMA)
        self.applier = TransactionApplier(self.raw)
        self.applier.make_tables()
        self.reader = TableReader("default", path)
        self.index = 0

    def apply(self, table, rows, *, updates=False):
        self.index += 1
        step = Updates(0, [1], rows) if updates else Inserts(0, rows)
        digest = self.applier.schema.table(table).digest
        write_set = WriteSet(
            format=FORMAT,
            base=self.index - 1,
            flags=0,
            tables=[(table, digest)],
            steps=[step],
            read_tables=[],
            read_rows=[],
        )
        assert self.applier.apply_and_commit(self.index, write_set).result.kind is ApplyStatus.APPLIED
        self.raw.execute("UPDATE raftlog_appliedindex SET applied_index = ?", (self.index,))

    def read_rows(self, request):
        """Answer as a peer does, with encoded messages."""
        return over_the_wire(request, reading(self.reader))

    def close(self):
        self.reader.close()
        self.raw.close()
