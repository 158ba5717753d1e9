"""Planted bugs, each of which a torture run must find.

RAFTLOG_TORTURE_MUTATION names one of them. apps.py then calls it in every node and application of the run.
They exchange functions of the code under test; nothing in it knows of them.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from raftlog.backends.sqlite3.apply.entry import TransactionEntry
from raftlog.raft.consensus import read_leases
from raftlog.utils import clock


def skip_certification_of_reads() -> None:
    """Certify only the writes of a transaction. This gives snapshot isolation, which is not serializable."""
    certify = TransactionEntry.certify

    def writes_only(entry: Any) -> None:
        whole = entry.write_set
        entry.write_set = msgspec.structs.replace(whole, read_tables=[], read_rows=[])
        try:
            certify(entry)
        finally:
            entry.write_set = whole

    TransactionEntry.certify = writes_only  # type: ignore[method-assign]


def skip_certification() -> None:
    """Apply every transaction, even after a conflict, and do not compare the hashes of rows."""
    old_images = TransactionEntry._old_images

    def any_images(entry: Any, table_schema: Any, rows: Any) -> Any:
        return old_images(entry, table_schema, [[*row[: len(table_schema.key)], b""] for row in rows])

    TransactionEntry._old_images = any_images  # type: ignore[method-assign]
    TransactionEntry.certify = lambda entry: None  # type: ignore[method-assign]


def feed_apart() -> None:
    """Write the changes of an entry to the feed in a second transaction."""
    # These imports need Django's apps, which a list of the mutations does not load.
    from django.db import transaction

    from raftlog.apply.metadata.changes import FeedWriter
    from raftlog.apply.state_machine import DatabaseStateMachine

    apply = DatabaseStateMachine._apply_some
    write = FeedWriter.write
    # (index, changes) of the transaction that runs. Only the node's apply thread uses it.
    held: list[tuple[int, Any]] = []

    def without_feed(feed: Any, cursor: Any, index: int, changes: Any) -> None:
        held.append((index, changes))

    def feed_afterwards(machine: Any, *arguments: Any) -> Any:
        done = apply(machine, *arguments)
        clock.sleep(0.01)  # time for SIGKILL to fall between the two transactions
        for index, changes in held:
            if changes and index <= machine.last_applied:  # a transaction that was rolled back has applied nothing
                with transaction.atomic(using=machine.alias), machine._database.connection.cursor() as cursor:
                    write(machine.feed, cursor, index, changes)
        held.clear()
        return done

    FeedWriter.write = without_feed  # type: ignore[method-assign,assignment]
    DatabaseStateMachine._apply_some = feed_afterwards  # type: ignore[method-assign]


def local_clock_after() -> None:
    """Count a lease's time to live from the answer instead of the request."""
    from raftlog.contrib.locks.lease import Lease
    from raftlog.utils import clock

    make, renewed = Lease.__init__, Lease.renewed

    def made(self: Lease, *, sent_at: float, **arguments: Any) -> None:
        make(self, sent_at=clock.monotonic(), **arguments)

    Lease.__init__ = made
    Lease.renewed = lambda self, sent_at: renewed(self, clock.monotonic())


def no_expiry() -> None:
    """End a lease only if a renewal fails."""
    from raftlog.contrib.locks.lease import Lease

    Lease._remaining = lambda self: 0.0 if self._lost else self.ttl


def commit_passes_holders() -> None:
    """Commit an entry as soon as a majority has it, although a holder of a read lease does not."""

    def commit_limit(state: Any, majority_index: int, now: float) -> int:
        read_leases.expire_leases(state, now)
        return majority_index

    read_leases.commit_limit = commit_limit


def later_statements_skip_wait() -> None:
    """In an open transaction on PostgreSQL, wait for this host's server, but not for the primary's."""
    from raftlog.backends.postgresql.sessions.router import Router

    Router.await_fresh = Router.confirm


def learners_read_locally() -> None:
    """Answer a temporary learner's queries from its copy, without asking the leader."""
    from django.conf import settings

    from raftlog.conf import current_settings, forget_settings

    if current_settings().is_temporary:
        settings.RAFTLOG["MAX_STALENESS"] = float("inf")
        forget_settings()


MUTATIONS: Final[dict[str, Callable[[], None]]] = {
    "skip-certification-of-reads": skip_certification_of_reads,
    "skip-certification": skip_certification,
    "feed-apart": feed_apart,
    "local-clock-after": local_clock_after,
    "no-expiry": no_expiry,
    "commit-passes-holders": commit_passes_holders,
    "later-statements-skip-wait": later_statements_skip_wait,
    "learners-read-locally": learners_read_locally,
}
