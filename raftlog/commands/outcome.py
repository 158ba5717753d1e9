"""`outcome()` looks up the result of a proposal that timed out. Any process can call the function with the proposal ID.

The function runs in the caller's thread, on that thread's connection, and takes no lock.
"""

import asyncio
from datetime import timedelta
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import InterfaceError, OperationalError, connections

from raftlog.apply.metadata.sessions import read_sessions
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.client import propose
from raftlog.client.node_log import TRANSACTION_SUFFIX, apply_result_of
from raftlog.client.read_rounds import current_rounds
from raftlog.client.reads import refuse_inside_transaction, see
from raftlog.client.rejections import REJECTED_EVERYWHERE, conflict, rejected_only_here
from raftlog.commands.middleware.capturing import key_namespace
from raftlog.commands.propose import value_of
from raftlog.commands.results import decode_result
from raftlog.conf import current_settings
from raftlog.exceptions import InsideTransaction, OutcomeUnknown, RaftlogError, SessionExpired
from raftlog.exceptions.database import (
    DatabaseLocked,
    DatabaseMissing,
    DatabaseReplaced,
    ReadNotConfirmed,
    TransactionOutcomeUnknown,
)
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.server.ports import NOT_PROPOSED, Outcome
from raftlog.utils import clock, forks, staleness
from raftlog.utils.durations import in_seconds

# These import models, and `raftlog` exports outcome() before the apps are ready.
lazy from raftlog.apply.metadata.tables import IdempotencyKey
lazy from raftlog.commands.idempotency.idempotency_table import row_id

POLL_INTERVAL: Final = 0.05  # seconds between database queries
CATCH_UP_TIMEOUT: Final = 1.0  # seconds for a leader to confirm that this host is not missing a session
# These are about the lookup. A caller would take such a RetryableError for the proposal's result, and write again.
_UNREADABLE: Final = (DatabaseLocked, DatabaseMissing, DatabaseReplaced, ReadNotConfirmed)


def outcome(
    proposal_id: str = "", *, timeout: float | timedelta = 0.0, idempotency_key: str = "", idempotency_scope: str = ""
) -> Any:
    """Return the result of a proposal that raised `OutcomeUnknown`, as far as this host's database knows it.

    To learn the outcome of a command, propose the command again with the same ID:
    `buy.using(proposal_id=…).propose(…)`.

    Args:
        proposal_id: The `proposal_id` attribute of the exception.
        timeout: Seconds to wait for this host to apply the proposal. An unknown client session can add one second.
        idempotency_key: The key of a command or transaction, to look up instead of a proposal ID.
        idempotency_scope: The scope of that key.

    Returns:
        The result of the command or the one recorded under the key, or None for a committed transaction.

    Raises:
        OutcomeUnknown: This host has not applied the proposal, at least not yet, or cannot read its database.
        CommandFailed: The command failed. The other errors of `propose()` are raised in the same way.
        TransactionConflict: The transaction was rejected, which `IntegrityError` also means.
        NotProposed: The transaction never reached the log.
        SessionExpired: The result is no longer stored. A subclass of OutcomeUnknown.
        ValueError: The ID is malformed, or both an ID and a key were given.
    """
    if proposal_id and idempotency_key:
        raise ValueError("outcome(): pass a proposal ID or an idempotency key, not both")
    deadline = clock.monotonic() + in_seconds(timeout)
    while True:
        try:
            with staleness.local_reads():  # outcome() is needed most when there is no leader
                return _recorded(idempotency_key, idempotency_scope) if idempotency_key else _outcome(proposal_id)
        except SessionExpired:  # waiting cannot bring the result back
            raise
        except OutcomeUnknown:
            if clock.monotonic() >= deadline:
                raise
        except (OperationalError, InterfaceError) as error:
            if isinstance(error, RaftlogError) and not isinstance(error, _UNREADABLE):
                raise
            if not (connection := connections[current_settings().database]).in_atomic_block:
                connection.close()
            if clock.monotonic() >= deadline:
                raise OutcomeUnknown(f"this host's database cannot be read: {error}", proposal_id) from error
        clock.sleep(POLL_INTERVAL)


async def aoutcome(
    proposal_id: str = "", *, timeout: float | timedelta = 0.0, idempotency_key: str = "", idempotency_scope: str = ""
) -> Any:
    """Return the result of a proposal that raised `OutcomeUnknown`. This is the asynchronous version of `outcome()`."""
    deadline = clock.monotonic() + in_seconds(timeout)
    while True:
        try:
            return await sync_to_async(outcome)(
                proposal_id, idempotency_key=idempotency_key, idempotency_scope=idempotency_scope
            )
        except SessionExpired:  # waiting cannot bring the result back
            raise
        except OutcomeUnknown:
            if clock.monotonic() >= deadline:
                raise
        await asyncio.sleep(POLL_INTERVAL)


def _outcome(proposal_id: str) -> Any:
    is_transaction = proposal_id.endswith(TRANSACTION_SUFFIX)
    session_id, sequence = propose.parse_proposal_id(proposal_id.removesuffix(TRANSACTION_SUFFIX))
    found = propose.late_answer(session_id, sequence)
    # A command that never reached the log may since have been retried with the same ID.
    if found is None or (found.status == NOT_PROPOSED and not is_transaction):
        found = _stored(proposal_id, session_id, sequence)
    if found is None:
        unknown = TransactionOutcomeUnknown if is_transaction else OutcomeUnknown
        raise unknown("not yet applied on this host", proposal_id)
    if is_transaction:
        apply_result = apply_result_of(found)
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise _rejection(apply_result, proposal_id)
        return None
    return value_of(found)


def _rejection(apply_result: ApplyResult, proposal_id: str) -> Exception:
    has_primary = connections[current_settings().database].vendor == "postgresql"
    if has_primary and apply_result.kind not in REJECTED_EVERYWHERE:
        return rejected_only_here(apply_result, proposal_id)
    return conflict(apply_result)


def _stored(proposal_id: str, session_id: bytes, sequence: int, *, has_caught_up: bool = False) -> Outcome | None:
    """Return the outcome stored in this host's database, or None if there is none yet. Raises SessionExpired."""
    key = proposal_key(session_id, sequence)
    inline = propose.inline_proposer()
    if inline is not None:
        return inline.find(key)
    connection = connections[current_settings().database]
    with read_sessions(connection) as sessions:
        if found := sessions.outcome(key):
            return found
    with read_sessions(connection) as sessions:  # read again, because the result may just have been discarded
        session = sessions.find(session_id)
    if session is None and not has_caught_up:  # a lagging host may lack the entry that opened the session
        try:
            _catch_up(connection.alias)
        except ReadNotConfirmed, InsideTransaction:
            return None
        return _stored(proposal_id, session_id, sequence, has_caught_up=True)
    if session is None or session.acknowledged_below > sequence:
        why = "its client session has ended" if session is None else "it was acknowledged"
        raise SessionExpired(
            f"the result of proposal {session_id.hex()}:{sequence} is no longer stored: {why}. Check the database to "
            "see whether it was applied",
            proposal_id,
        )
    return None


@forks.using_node
def _catch_up(alias: str) -> None:
    """Wait until every committed entry is applied here. A fresh read would not wait for one that opens a session."""
    deadline = clock.monotonic() + CATCH_UP_TIMEOUT
    refuse_inside_transaction(alias, "outcome()")
    see(alias, current_rounds().wait(CATCH_UP_TIMEOUT).up_to, deadline, "outcome()")


def _recorded(key: str, scope: str) -> Any:
    """Return the result recorded under an idempotency key. Raises OutcomeUnknown."""
    rows = IdempotencyKey.objects.using(current_settings().database).filter(pk=row_id(scope, key, key_namespace()))
    found = rows.values_list("result", flat=True).first()
    if not found:  # the result is empty while the caller's own transaction has only claimed the key
        raise OutcomeUnknown(f"this host has not yet applied anything with key {key!r}. Retry with the same key", "")
    return decode_result(bytes(found))
