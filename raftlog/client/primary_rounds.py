"""Confirms which leader is PostgreSQL's primary, for transactions that read nothing from this host's database.

As in read_rounds.py, callers that arrive together share one request to the node (rule: primary first).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import lru_cache
from typing import cast

from raftlog.client import effects
from raftlog.client.read_rounds import Confirmed, ReadRounds, _Request, current_rounds, not_confirmed
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.utils import forks


class PrimaryRounds(ReadRounds):
    """Sends `proposer.confirm_primary()` instead of `read()`, so the `up_to` of each answer is an epoch, or 0."""

    def _read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        self.proposer.confirm_primary(timeout, done)

    def _answered(self, request: _Request, index: int, reason: str) -> None:
        self._send(self._end(request, not_confirmed(reason) if reason else Confirmed(index, request.as_of)))


_rounds_of = lru_cache(maxsize=1)(PrimaryRounds)
forks.in_child(_rounds_of.cache_clear)


@forks.using_node
def confirm_primary(timeout: float) -> int:
    """See TransactionLog.confirm_primary()."""
    try:
        rounds = current_rounds()
    except ReadNotConfirmed:  # this process cannot have a node, which the caller's read index reports
        return 0
    if rounds.is_alone():
        return 0
    try:
        return _rounds_of(cast(Hashable, rounds.proposer)).wait(timeout).up_to
    except ReadNotConfirmed as error:
        effects.note_failure(error)
        raise


def try_to_confirm_primary(timeout: float) -> int:
    """Like confirm_primary(), but return 0 on failure. The caller is already using the node."""
    try:
        return _rounds_of(cast(Hashable, current_rounds().proposer)).wait(timeout).up_to
    except ReadNotConfirmed:
        return 0
