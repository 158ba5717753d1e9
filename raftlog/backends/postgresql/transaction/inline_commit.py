"""Commits a transaction in a test database, which has no node that could do so when it applies the entry."""

from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.results import ApplyResult
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.backends.postgresql.own_objects.setup import ADVISORY_KEY
from raftlog.backends.postgresql.transaction.commit import Commit
from raftlog.backends.postgresql.transaction.write_set import FinalState


class InlineCommit(Commit):
    """Commits on the server first, and then records the entry through the same connection. Nothing is prepared."""

    def _check_can_commit_unprepared(self, final: FinalState) -> None:
        """Check only the held cursors. A serialization failure does no harm here, because there is no entry yet."""
        self._check_held_cursors()

    def _send_or_raise(self, write_set: WriteSet) -> ApplyResult:
        """Commit and record the entry under an advisory lock, so that the entries are in the order of the commits."""
        local = self._router.local
        local.run(f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_lock({ADVISORY_KEY})")
        try:
            return super()._send_or_raise(write_set)
        finally:
            self._router.roll_back()
            if not local.connection.closed:
                local.run(f"SELECT pg_advisory_unlock({ADVISORY_KEY})")

    def send_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if self._session.status is not TransactionStatus.IDLE:
            self._session.run(self._commit_sql())
        applier = self._sender.applier
        applier.has_rows = True
        self.is_proposed = write_set.origin is not None
        return self._sender.log.commit(write_set, body, applier)
