"""The calls of a NodeClient that wait for the node's answer, and how they end without one."""

import logging
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import HandshakeRefused, RequestFailed
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.server.ports import UNKNOWN, Done, Outcome, not_proposed
from raftlog.raft.transport.client_messages import Propose, Request, RequestAnswer
from raftlog.raft.transport.close_codes import GOING_AWAY, TIMEOUT
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

# Substitutes for an answer that the node did not send.
LOST: Final = RequestAnswer(
    0, b"", "NodeUnavailable", "the connection to the node was lost, or it gave no answer. Try again"
)


class Proposal(msgspec.Struct):
    """A Propose that is still missing outcomes. Protected by the client's lock."""

    payloads: dict[bytes, bytes]  # the ones without an outcome, by payload[KEY]
    deadline: float
    done: Done
    sent: bool = False  # whether the node may have the proposal
    # An earlier copy was sent over a lost connection and may be in the log. "Not proposed" and "refused" then only
    # describe the newer copy, and the proposal's outcome is unknown.
    in_doubt: bool = False

    def again(self, request_id: int, now: float) -> Propose:
        """Return the message to send over a new connection."""
        return Propose(request_id, max(self.deadline - now, 0.0), list(self.payloads.values()), self.in_doubt)


class PendingRequest(NamedTuple):
    """An unanswered Request. `done` is called once, from any thread, with the answer or a substitute."""

    done: Callable[[RequestAnswer], None]
    deadline: float
    # The request, if the call waits for the node and is resent over each new connection. Otherwise the call ends with
    # this connection.
    to_resend: NodeRequest[Any] | None = None

    def again(self, request_id: int, now: float) -> Request:
        """Return the message to send over a new connection."""
        assert self.to_resend is not None
        return Request.of(request_id, self.to_resend.with_time_left(max(self.deadline - now, 0.0)))


def result_of[Answer](request: NodeRequest[Answer], answer: RequestAnswer) -> Answer:
    """Decode the node's answer to `request`. Raises NodeUnavailable or RequestFailed."""
    if answer.error == NodeUnavailable.__name__:
        raise NodeUnavailable(answer.text)
    if answer.error:
        raise RequestFailed(request.wire_name(), answer.error, answer.text)
    try:
        return request.decode_answer(answer.result)
    except msgspec.DecodeError as error:
        raise RequestFailed(request.wire_name(), type(error).__name__, str(error)) from error


def may_be_restarting(error: BaseException) -> bool:
    """Return whether waiting could cure this failure to connect, unlike a wrong secret or a missing permission."""
    if isinstance(error, HandshakeRefused):
        return error.code in (GOING_AWAY, TIMEOUT)
    return not isinstance(error, PermissionError)


def unreachable(target: str) -> str:
    """Return the message for a call that waited for its node in vain."""
    return (
        f"the node at {target} cannot be reached. Start it with `manage.py raft run`, or see `manage.py raft status`. "
        "On a host that is not a member, use `manage.py raft run --temporary -- PROGRAM`"
    )


def end(proposals: Iterable[Proposal], requests: Iterable[PendingRequest], why: str = LOST.text) -> None:
    """Answer the callers on the node's behalf. The client's lock must not be held."""
    for request in requests:
        call(request.done, msgspec.structs.replace(LOST, text=why))
    for proposal in proposals:
        if proposal.sent:
            reason = msgspec.msgpack.encode(("OutcomeUnknown", why))
            call(proposal.done, [Outcome(key, UNKNOWN, 0, reason) for key in proposal.payloads])
        else:
            call(proposal.done, [not_proposed(key, NodeUnavailable, why) for key in proposal.payloads])


def call(done: Callable[[Any], None], argument: Any) -> None:
    try:
        done(argument)
    except Exception:  # one failing callback must not keep other callers from their answers
        logger.exception(
            "a callback failed. This is a bug in raftlog: report it with the traceback",
            extra=log_fields("callback_failed"),
        )
