"""The transaction of a test database, which has no node and no other hosts (InlineLog in client/transaction_log.py).

The connection applies its own entries while holding the host's write lock. That lock therefore orders all writers, so
there is nothing to wait for and no transaction is optimistic.
"""

from raftlog.apply.transactions.results import APPLIED, ApplyResult
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.backends.sqlite3.locks.cluster_lock import NoClusterLock
from raftlog.backends.sqlite3.transaction.altering import Classification
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.client import freshness
from raftlog.client.freshness import Freshness, ReadTables


class InlineTransaction(Transaction):
    """A Transaction whose log is an InlineLog. DatabaseWrapper chooses the class when opening the connection."""

    cluster_lock_class = NoClusterLock

    def wait_until_fresh(self, read_tables: ReadTables = freshness.all_tables, *, writes: bool = False) -> Freshness:
        """Report all tables as fresh without waiting, because every commit is in this database."""
        return Freshness.ALL_TABLES

    def prepare_for_test_case(self) -> bool:
        """Return whether a TestCase will roll this writing transaction back, and if so, stop recording its reads."""
        if not self.is_of_test_case():
            return False
        self._is_sole_writer = True  # it keeps the host's write lock until it ends
        self.dependencies.read_set.is_recording = False
        return True

    def _commit_changes(self, *, is_single_statement: bool) -> None:
        """Commit the changes through the log, or only locally if the entry would lack some of the rows.

        It would lack them if a TestCase has run COMMIT itself.
        """
        if self.has_exempt_rows:
            self.commit_locally()
        else:
            super()._commit_changes(is_single_statement=is_single_statement)

    def _watch_hosts_write_lock(self) -> None:
        """Do nothing, because no node is waiting for the lock."""

    def _dry_run(self, write_set: WriteSet, tables: Classification) -> ApplyResult:
        if tables.are_small:  # the entry has all their rows, and applying the entry reports any error at once
            return APPLIED
        return super()._dry_run(write_set, tables)

    def _require_space(self, log: int, database: int) -> None:
        """Do nothing, because the database reports a full disk by itself."""

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        self.has_proposed = True
        with self.internal(), self.capture.sink.muting():
            if write_set.is_schema:
                self.capture.drop()
                self.capture.rolled_back()
            return self.log.commit(write_set, body, self.applier)

    def fetch_cluster_status(self) -> None:
        return None

    def is_reusable(self) -> bool:
        return False  # the file of a test database is deleted after close()
