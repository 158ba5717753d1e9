"""Finds in the log whether a requested transfer of leadership has taken place."""

from bisect import bisect_right
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from raftlog.operations.membership.requests import PastChange
from raftlog.raft.consensus.entries import NO_OP
from raftlog.raft.consensus.no_op import stamp_of
from raftlog.raft.consensus.raft import Raft

LONGEST_TRANSFER: Final = 60_000_000  # microseconds. A later election has another cause


def start_of_next_term(raft: Raft, index: int) -> int | None:
    """Return the index of the first committed entry of a later term than this entry's. Monitor: held."""
    later = range(index + 1, raft.commit_index + 1)
    position = bisect_right(later, raft.log.term_at(index), key=raft.log.term_at)
    return later[position] if position < len(later) else None


def is_requested_again(raft: Raft, index: int, target: str) -> bool:
    """Return whether a later committed entry of this one's term requests the same transfer. Monitor: held."""
    term = raft.log.term_at(index)
    return any(
        index < later <= raft.commit_index and each.transfer_to == target and raft.log.term_at(later) == term
        for later, each in raft.log.configurations
    )


def with_outcome(
    change: PastChange,
    target: str,
    next_term_at: int | None,
    read: Callable[[int], bytes | None],
    *,
    is_repeated: bool = False,
) -> PastChange:
    """Mark a transfer as "(failed)", or as "(requested)" if the log does not show who has led next."""
    failed = replace(change, text=f"{change.text} (failed)")
    if is_repeated:  # the next election is the outcome of the later request
        return failed
    payload = None if next_term_at is None else read(next_term_at)
    if payload is None or payload[0] != NO_OP or not (stamp := stamp_of(payload)).time:
        return replace(change, text=f"{change.text} (requested)")
    has_succeeded = stamp.leader_id == target and stamp.time < change.log_time + LONGEST_TRANSFER
    return change if has_succeeded else failed
