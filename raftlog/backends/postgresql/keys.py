"""Asks the leader for the values of a sequence, and reserves more through the log when it says so (rule: sequences).

Only the connection's thread uses this.
"""

from __future__ import annotations

from raftlog.client.exceptions import conflict
from raftlog.client.transaction_log import TransactionLog
from raftlog.runtime import forks
from raftlog.runtime.ports import Draw, Move, Position, Reserved, Span, SpanStatus
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.write_set import Reserve


def draw(log: TransactionLog, name: str, count: int) -> Span | None:
    """Take the `count` values after the span's position, or only look at it. None: there is no such sequence."""
    return _ask(log, name, count, Move())


def move(log: TransactionLog, name: str, span: Span, to: Position, *, may_reserve: bool = False) -> Span | None:
    """Move a sequence. None: another caller has moved it since `span` was drawn, or it is not reserved that far."""
    request = Move(None, span.version, to)
    moved = _ask(log, name, 0, request) if may_reserve else log.draw_keys(Draw(name, 0, 0, 0, request)).span
    return moved if moved is not None and moved.status is SpanStatus.DONE else None


def set_position(log: TransactionLog, name: str, span: Span, position: Position, *, is_conditional: bool) -> bool:
    """Set a sequence through the log. If `is_conditional`, only if nobody has set it since `span` was drawn."""
    reserved = _reserve(log, Reserve(name, 0, span.leader, span.epoch if is_conditional else None, position, sets=True))
    return reserved is not None and _ask(log, name, 0, Move(reserved)) is not None


@forks.using_node  # a node that restarts in between is a new leader, which cannot use the reservation
def _ask(log: TransactionLog, name: str, count: int, request: Move) -> Span | None:
    """Raises TransactionNotProposed."""
    while True:
        span = log.draw_keys(Draw(name, count, 0, 0, request)).span
        assert span is not None
        if span.status is not SpanStatus.RESERVE and not span.wanted:
            return span
        reserved = _reserve(log, Reserve(name, span.wanted, span.leader, span.epoch, span.position))
        if span.status is not SpanStatus.RESERVE:  # the others go on drawing while this caller extends the range
            log.draw_keys(Draw(name, 0, 0, 0, Move(reserved)))
            return span
        if reserved is None:
            return None
        request = request._replace(reserved=reserved)


def _reserve(log: TransactionLog, reserve: Reserve) -> Reserved | None:
    apply_result = log.reserve(reserve)
    if apply_result.kind not in (ApplyStatus.APPLIED, ApplyStatus.CONFLICT):
        raise conflict(apply_result)
    return apply_result.reserved
