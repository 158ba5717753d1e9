"""Known bugs in fresh reads, keys in order and the cluster's write lock: as `tests.simulation.sql.known_bugs`."""

import itertools
from typing import Any

from raftlog.raft.coordinator import claims, lock_table, reads
from raftlog.raft.coordinator.coordinator import Coordinator
from raftlog.raft.coordinator.keys import Sequences
from raftlog.raft.coordinator.messages import WriteLockClaim
from tests.simulation.mutation import Patch, mutation, patched
from tests.simulation.workload import configure_django

# Fresh reads


@mutation("loop-reads-unconfirmed", "a query does not wait for its host's database", workload="sql")
def _loop_reads_unconfirmed() -> list[Patch]:
    configure_django()
    from raftlog.client import freshness

    return [(freshness, "wait", lambda log: None)]


@mutation(
    "grant-always-fresh", "a deposed leader's grant counts as a confirmed read", workload="sql", fault="depose-leader"
)
def _grant_always_fresh() -> list[Patch]:
    return [(Coordinator, "_leads", lambda self, report: True)]


@mutation("read-skips-rows", "a read waits for none of the entries that its host knows are committed", workload="sql")
def _read_skips_rows() -> list[Patch]:
    return [(reads, "changes_no_rows", lambda *arguments: True)]


# Keys in order


@mutation("keys-not-certified", "allocated keys are accepted whatever the table has got since", workload="sql")
def _keys_not_certified() -> list[Patch]:
    configure_django()
    from raftlog.backends.sqlite3.apply import entry

    return [(entry, "check_keys_in_order", lambda *arguments: None)]


@mutation("sequence-counts-down", "the leader hands out unique keys in the wrong order", workload="sql")
def _sequence_counts_down() -> list[Patch]:
    def allocate(self: Any, allocation: Any) -> Any:
        keys = original(self, allocation)
        return keys._replace(first=10_000 * keys.term - next(allocated.setdefault(self, itertools.count())))

    allocated: dict[Any, Any] = {}
    original = Sequences._allocate
    # Certification would otherwise refuse many of them, which another check reports first.
    return [(Sequences, "_allocate", allocate), *_keys_not_certified()]


# The write lock


@mutation("lapsed-lock-resumed", "a lock that has lapsed is resumed after others have written", workload="sql")
def _lapsed_lock_resumed() -> list[Patch]:
    def report(self: Any, node_id: str, listed: list[WriteLockClaim], is_intact: Any, now: float) -> None:
        if self.holder is None:
            self._last_key = b""
        original(self, node_id, listed, lambda claim: True, now)

    original = lock_table.LockTable.update
    return [(lock_table.LockTable, "update", report)]


@mutation("lock-has-time-limit", "the leader does not extend the lease of a holder that reports", workload="sql")
def _lock_has_time_limit() -> list[Patch]:
    def report(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        if self.holder is not None:
            self.holder.expires_at = self.holder.since + lock_table.LEASE

    original = lock_table.LockTable.update
    return [(lock_table.LockTable, "update", report)]


@mutation("lock-ends-silently", "a process ignores that a renewal was refused", workload="sql")
def _lock_ends_silently() -> list[Patch]:
    configure_django()
    from raftlog.client.write_lock import HeldWriteLock

    return [(HeldWriteLock, "renew", lambda self: self.ask(0.0))]


@mutation("renewal-forgotten", "a second renewal replaces one that still waits for its answer", workload="sql")
def _renewal_forgotten() -> list[Patch]:
    def claim(self: Any, claim: WriteLockClaim, *arguments: Any) -> Any:
        if claim.key in self.open:
            self.open[claim.key].waiting.clear()
        return original(self, claim, *arguments)

    original = claims.Claims.claim
    return [(claims.Claims, "claim", claim)]


@mutation("grant-before-apply", "a holder begins before its host has applied the earlier writes", workload="sql")
def _grant_before_apply() -> list[Patch]:
    def answer_for(self: Any, *arguments: Any) -> Any:
        with patched(claims, "changes_no_rows", lambda *arguments: True):
            return original(self, *arguments)

    original = claims.Claims._answer_for
    return [(claims.Claims, "_answer_for", answer_for)]
