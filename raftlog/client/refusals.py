"""Turns an outcome without a result into the caller's exception."""

from typing import Final

from raftlog.apply.failures import SESSION_EXPIRED, read_failure
from raftlog.exceptions import NotProposed, Overloaded, PayloadTooLarge, SessionExpired
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.proposals import NodeUnavailable, NoLeader, WriteLockHeld
from raftlog.raft.consensus.entries import format_proposal_id
from raftlog.raft.server.ports import REFUSED, Outcome

# What a node may name in an outcome NOT_PROPOSED. Any other name becomes NotProposed.
_REFUSALS: Final[dict[str, type[NotInLog]]] = {
    kind.__name__: kind for kind in (NoLeader, NodeUnavailable, Overloaded, WriteLockHeld, PayloadTooLarge)
}


def refusal_of(outcome: Outcome) -> tuple[str, str]:
    """Return the (name, message) of a REFUSED, NOT_PROPOSED or UNKNOWN outcome, or defaults if it has none."""
    if not outcome.result:
        return SESSION_EXPIRED if outcome.status == REFUSED else "", "no reason was given"
    failure = read_failure(outcome.result)
    return failure.name, failure.text


def proposal_failure(outcome: Outcome) -> Exception:
    """Return the exception for an outcome whose status is REFUSED or NOT_PROPOSED."""
    name, text = refusal_of(outcome)
    if outcome.status == REFUSED:
        advice = "Check the database for an earlier attempt before you retry"
        return SessionExpired(f"{text}. {advice}", format_proposal_id(outcome.key))
    if outcome.retry_after:
        return Overloaded(text, outcome.retry_after)
    return _REFUSALS.get(name, NotProposed)(text)
