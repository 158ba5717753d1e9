"""Known bugs in fresh reads, keys in order and the cluster's write lock: as `tests.simulation.sql.known_bugs`."""

from __future__ import annotations

import itertools
from typing import Any

from msgspec.structs import replace

from raftlog.consensus.entries import SCHEMA, TRANSACTION
from raftlog.runtime import reads, sequences, write_lock, write_lock_queue
from raftlog.runtime.ports import Claim
from tests.simulation.mutation import Patch, mutation, patched
from tests.simulation.workload import configure_django

# Fresh reads


@mutation("work-starts-stale", "a new unit of work is content with an earlier confirmation", workload="sql")
def _work_starts_stale() -> list[Patch]:
    configure_django()
    from raftlog.backends.freshness import Freshness

    return [(Freshness, "begin_work", lambda self: None)]


@mutation("loop-reads-unconfirmed", "only the first read of a unit of work is confirmed", workload="sql")
def _loop_reads_unconfirmed() -> list[Patch]:
    configure_django()
    from raftlog.backends import freshness

    return [(freshness, "_max_age", lambda: 3600.0)]


@mutation("grant-always-fresh", "a deposed leader's grant counts as a confirmed read", workload="sql")
def _grant_always_fresh() -> list[Patch]:
    return [(write_lock.WriteLocks, "_leads", lambda self, report, now: True)]


@mutation("read-skips-rows", "a read waits for none of the entries that its host knows are committed", workload="sql")
def _read_skips_rows() -> list[Patch]:
    return [(reads, "changes_no_rows", lambda *arguments: True)]


# Keys in order


@mutation("keys-not-certified", "drawn keys are accepted whatever the table has got since", workload="sql")
def _keys_not_certified() -> list[Patch]:
    configure_django()
    from raftlog.state_machine.transactions import entry

    return [(entry, "check_keys_in_order", lambda *arguments: None)]


@mutation("sequence-counts-down", "the leader hands out unique keys in the wrong order", workload="sql")
def _sequence_counts_down() -> list[Patch]:
    def receive_request(self: Any, request: Any) -> Any:
        if (response := original(self, request)) is None:
            return None
        first = 10_000 * response.term - next(drawn.setdefault(self, itertools.count()))
        return replace(response, keys=response.keys._replace(first=first))

    drawn: dict[Any, Any] = {}
    original = sequences.Sequences.receive_request
    # Certification would otherwise refuse many of them, which another check reports first.
    return [(sequences.Sequences, "receive_request", receive_request), *_keys_not_certified()]


# The write lock


@mutation("lapsed-lock-resumed", "a lock that has lapsed is resumed after others have written", workload="sql")
def _lapsed_lock_resumed() -> list[Patch]:
    def report(self: Any, node_id: str, claims: list[Claim], is_intact: Any, now: float) -> None:
        if self.holder is None:
            self._last_key = b""
        original(self, node_id, claims, lambda claim: True, now)

    original = write_lock_queue.WriteLockQueue.report
    return [(write_lock_queue.WriteLockQueue, "report", report)]


@mutation("commands-pass-the-lock", "the leader holds back only transactions for a lock's holder", workload="sql")
def _commands_pass_the_lock() -> list[Patch]:
    return [(write_lock_queue, "CHANGE_ROWS", {TRANSACTION, SCHEMA})]


@mutation("lock-has-time-limit", "the leader does not extend the lease of a holder that reports", workload="sql")
def _lock_has_time_limit() -> list[Patch]:
    def report(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        if self.holder is not None:
            self.holder.lease_until = self.holder.since + write_lock_queue.LEASE

    original = write_lock_queue.WriteLockQueue.report
    return [(write_lock_queue.WriteLockQueue, "report", report)]


@mutation("lock-ends-silently", "a process ignores that a renewal was refused", workload="sql")
def _lock_ends_silently() -> list[Patch]:
    configure_django()
    from raftlog.client.write_lock import HeldWriteLock

    return [(HeldWriteLock, "renew", lambda self: self.ask(0.0))]


@mutation("renewal-forgotten", "a second renewal replaces one that still waits for its answer", workload="sql")
def _renewal_forgotten() -> list[Patch]:
    def claim(self: Any, claim: Claim, *arguments: Any) -> Any:
        if claim.key in self.claims:
            self.claims[claim.key].waiting.clear()
        return original(self, claim, *arguments)

    original = write_lock.WriteLocks.claim
    return [(write_lock.WriteLocks, "claim", claim)]


@mutation("grant-before-apply", "a holder begins before its host has applied the earlier writes", workload="sql")
def _grant_before_apply() -> list[Patch]:
    def answer_for(self: Any, *arguments: Any) -> Any:
        with patched(write_lock, "changes_no_rows", lambda *arguments: True):
            return original(self, *arguments)

    original = write_lock.WriteLocks._answer_for
    return [(write_lock.WriteLocks, "_answer_for", answer_for)]
