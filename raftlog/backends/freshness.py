"""Makes a connection's statements wait until this host's database is up to date.

The first statement of a unit of work (a request, a task, a new connection or a transaction) waits for a confirmation
that was requested after the statement arrived. Work without queries therefore costs nothing, and a request that starts
with a transaction waits once. Later statements accept any confirmation of this process that is recent enough.
In a thread that is not serving a request itself, as in a pool, every new request of the process begins new work.

Rule: fresh reads.
"""

from __future__ import annotations

import math

from raftlog.client.in_flight import newest_request_at
from raftlog.client.propose import limits
from raftlog.client.transaction_log import TransactionLog
from raftlog.runtime import clock, staleness


class Freshness:
    """What one raw connection knows about the age of this host's database. Only the connection's thread uses it."""

    def __init__(self) -> None:
        # Whether a unit of work has begun, and none of its statements has been confirmed yet.
        self._has_begun = True
        # This host has applied everything that was committed by this monotonic time.
        self._as_of = -math.inf

    def begin_work(self) -> None:
        """Make the next statement see everything that has been committed by then."""
        self._has_begun = True

    @property
    def _is_new_work(self) -> bool:
        return self._has_begun or newest_request_at() > self._as_of

    def confirmed(self, as_of: float) -> None:
        """Record a confirmation that the current work obtained in another way, such as a granted write lock."""
        self._has_begun = False
        self._as_of = max(self._as_of, as_of)

    @property
    def starts_work(self) -> bool:
        """Whether the next statement must see everything that has been committed."""
        return self._is_new_work and not staleness.allowed(limits().max_staleness)

    def is_recent(self) -> bool:
        """Return whether the next statement can run without wait(), which also refreshes an ageing confirmation."""
        allowed = staleness.allowed(limits().max_staleness)
        if not allowed and self._is_new_work:
            return False
        return allowed == math.inf or clock.monotonic() - self._as_of < (allowed or _max_age()) / 2

    def wait(self, log: TransactionLog) -> None:
        """Block until this host's database is recent enough for the next statement. Raises ReadNotConfirmed."""
        if allowed := staleness.allowed(limits().max_staleness):
            self._as_of = log.confirm_reads(allowed, is_chosen=True)
        else:
            self.confirmed(log.confirm_reads(0.0 if self._is_new_work else _max_age()))


def _max_age() -> float:
    """Return the seconds by which a read may be behind, unless it is the first of a unit of work."""
    return limits().max_later_query_staleness
