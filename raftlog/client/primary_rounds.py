"""Confirms which leader is PostgreSQL's primary, for transactions that read nothing from this host's database.

As in read_rounds.py, callers that arrive together share one request to the node (rule: primary first).
"""

from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import NamedTuple, cast

from raftlog.client import effects
from raftlog.client.read_rounds import Rounds, current_rounds, not_confirmed
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.utils import forks


class ConfirmedPrimary(NamedTuple):
    """The epoch that the leader has stated, or 0 if it has stated none."""

    epoch: int


class PrimaryRounds(Rounds[ConfirmedPrimary]):
    """The `confirm_primary()` requests of one process to one proposer. Thread-safe."""

    def _read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        self.proposer.confirm_primary(timeout, done)

    def _answer_from(self, epoch: int, reason: str, as_of: float) -> ConfirmedPrimary | Exception:
        return not_confirmed(reason) if reason else ConfirmedPrimary(epoch)


_rounds_of = lru_cache(maxsize=1)(PrimaryRounds)
forks.in_child(_rounds_of.cache_clear)


@forks.using_node
def confirm_primary(timeout: float) -> int:
    """Return the confirmed epoch of PostgreSQL's primary, or 0. See TransactionLog.confirm_primary()."""
    try:
        rounds = current_rounds()
    except ReadNotConfirmed:  # this process cannot have a node, which the caller's read index reports
        return 0
    if rounds.is_alone():
        return 0
    try:
        return _rounds_of(cast(Hashable, rounds.proposer)).wait(timeout).epoch
    except ReadNotConfirmed as error:
        effects.note_failure(error)
        raise


def try_to_confirm_primary(timeout: float) -> int:
    """Return the primary's epoch as confirm_primary() does, or 0 on failure. The caller is already using the node."""
    try:
        return _rounds_of(cast(Hashable, current_rounds().proposer)).wait(timeout).epoch
    except ReadNotConfirmed:
        return 0
