"""`outcome()` tells how a proposal ended whose caller got no answer. Any process may ask, by the proposal id.

The caller's thread runs this, on its own connection, with no lock.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import connections

from raftlog.client import propose
from raftlog.client.exceptions import TransactionNotProposed, TransactionOutcomeUnknown, conflict
from raftlog.client.node_log import TRANSACTION_SUFFIX, apply_result_of
from raftlog.client.reads import Barrier
from raftlog.consensus.entries import proposal_key
from raftlog.exceptions import InsideTransaction, NodeUnavailable, OutcomeUnknown, ReadNotConfirmed, SessionExpired
from raftlog.runtime import clock
from raftlog.runtime.ports import FAILED, NOT_PROPOSED, Outcome
from raftlog.state_machine.commands import codec
from raftlog.state_machine.commands.idempotency import row_id
from raftlog.state_machine.failures import decode_failure
from raftlog.state_machine.metadata.sessions import read_sessions
from raftlog.state_machine.metadata.tables import IdempotencyKey
from raftlog.state_machine.transactions.certify import ApplyStatus

POLL_INTERVAL: Final = 0.05  # seconds between two looks at the database
CATCH_UP_TIMEOUT: Final = 1.0  # seconds for a leader to confirm that this host lacks no session


def outcome(proposal_id: str = "", timeout: float = 0.0, *, key: str = "", scope: str = "") -> Any:
    """How a proposal ended, as far as this host's database knows.

    To end the doubt about a command, propose it again under the same id: `buy.with_options(proposal_id=…).propose(…)`.

    Args:
        proposal_id: of the OutcomeUnknown.
        timeout: seconds to wait until this host has applied it. A session that it does not know may add one more.
        key: instead of the id, the idempotency key of a command or transaction.
        scope: of the key.

    Returns:
        The result of a command; None for a transaction that was committed.

    Raises:
        TransactionConflict, UniqueConflict, IntegrityError, TransactionNotProposed: the transaction changed nothing.
        CommandFailed, and the other errors of propose(): the command failed.
        OutcomeUnknown: this host has not applied it (yet).
        SessionExpired: its result is not kept any more, or its session has ended.
        ValueError: this is no proposal id, or both an id and a key were given.
    """
    result, error = find(proposal_id, timeout, key=key, scope=scope)
    if error is not None:
        raise error
    return result


def find(proposal_id: str, timeout: float, *, key: str, scope: str) -> tuple[Any, Exception | None]:
    """As outcome(), but returns (the result, the error that the proposal ended with).

    So an error that is raised comes from the search, and says nothing about the proposal.
    """
    if proposal_id and key:
        raise ValueError("outcome(): give a proposal id or an idempotency key, and not both")
    deadline = clock.monotonic() + timeout
    while True:
        try:
            return _recorded(key, scope) if key else _outcome(proposal_id)
        except OutcomeUnknown:
            if clock.monotonic() >= deadline:
                raise
        clock.sleep(POLL_INTERVAL)


async def aoutcome(proposal_id: str = "", timeout: float = 0.0, *, key: str = "", scope: str = "") -> Any:
    """As outcome(), without blocking the event loop."""
    deadline = clock.monotonic() + timeout
    while True:
        try:
            return await sync_to_async(outcome)(proposal_id, key=key, scope=scope)
        except OutcomeUnknown:
            if clock.monotonic() >= deadline:
                raise
        await asyncio.sleep(POLL_INTERVAL)


def _outcome(proposal_id: str) -> tuple[Any, Exception | None]:
    is_transaction = proposal_id.endswith(TRANSACTION_SUFFIX)
    session_id, sequence = propose.parse_proposal_id(proposal_id.removesuffix(TRANSACTION_SUFFIX))
    found = propose.late_answer(session_id, sequence)
    # A command that was not proposed may have been proposed again since, under the same id.
    if found is None or (found.status == NOT_PROPOSED and not is_transaction):
        found = _stored(session_id, sequence)
    if found is None:
        unknown = TransactionOutcomeUnknown if is_transaction else OutcomeUnknown
        raise unknown("not applied on this host so far", proposal_id)
    if is_transaction:
        try:
            apply_result = apply_result_of(found)
        except TransactionNotProposed as error:
            return None, error
        return None, None if apply_result.kind is ApplyStatus.APPLIED else conflict(apply_result)
    if found.status == FAILED:
        return None, decode_failure(found.result)
    return propose.value_of(found), None


def _stored(session_id: bytes, sequence: int, *, has_caught_up: bool = False) -> Outcome | None:
    """The outcome in this host's database. None: it has none so far. Raises SessionExpired."""
    key = proposal_key(session_id, sequence)
    inline = propose.inline_proposer()
    if inline is not None:
        return inline.find(key)
    connection = connections[propose.limits().alias]
    with read_sessions(connection) as sessions:
        if found := sessions.outcome(key):
            return found
    with read_sessions(connection) as sessions:  # anew, since the result may have been forgotten just now
        session = sessions.find(session_id)
    if session is None and not has_caught_up:  # a host that lags lacks the entry that opened the session
        try:
            with Barrier("outcome()", CATCH_UP_TIMEOUT):
                return _stored(session_id, sequence, has_caught_up=True)
        except (ReadNotConfirmed, NodeUnavailable, InsideTransaction):
            return None
    if session is None or session.acknowledged_below > sequence:
        why = "its session has ended" if session is None else "it was acknowledged"
        raise SessionExpired(
            f"the result of proposal {session_id.hex()}:{sequence} is not kept: {why}. Look into the database to see "
            "whether it was applied"
        )
    return None


def _recorded(key: str, scope: str) -> tuple[Any, None]:
    """The result under an idempotency key. Raises OutcomeUnknown."""
    rows = IdempotencyKey.objects.using(propose.limits().alias).filter(pk=row_id(scope, key))
    found = rows.values_list("result", flat=True).first()
    if found is None:
        raise OutcomeUnknown("nothing was done on this host so far under its key", f"with key {key!r}")
    return codec.decode(bytes(found)), None
