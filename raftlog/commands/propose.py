"""`propose()` and `apropose()` propose commands from any process and return their results.

A call returns once the command has been applied to this host's database and its hooks have ended (rule: waiting for
hooks), or raises an error from raftlog.exceptions.
"""

import asyncio
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import connections

from raftlog.apply.introspection import is_inside_transaction
from raftlog.apply.port import BackendPort
from raftlog.client import data_migrations, effects
from raftlog.client.actor import needs_user
from raftlog.client.holds import await_while_held, wait_while_held
from raftlog.client.in_command import in_command
from raftlog.client.propose import MAX_TIMEOUT, EntryProposal, inline_proposer
from raftlog.client.refusals import proposal_failure, refusal_of
from raftlog.client.waits import Wait, WaitEvent
from raftlog.commands import overload
from raftlog.commands.failures import decode_failure
from raftlog.commands.function import DEFAULT_TIME_LIMIT, CommandFunction
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.middleware.capturing import Captured, capture
from raftlog.commands.middleware.loading import has_project_middleware
from raftlog.commands.results import decode_result
from raftlog.commands.running.hooks import in_hook
from raftlog.conf import current_settings
from raftlog.conf.aliases import non_atomic_decorator
from raftlog.django_internals.threads import calling_event_loop
from raftlog.exceptions import InsideTransaction, OutcomeUnknown, Overloaded
from raftlog.raft.consensus.entries import format_proposal_id
from raftlog.raft.server.ports import APPLIED, FAILED, UNKNOWN, Outcome
from raftlog.utils import forks

_CALL_DIRECTLY: Final = (
    "The admin's forms always open a transaction. There, call the command directly, without .propose: it is then "
    "part of your transaction, does not take turns with calls, is not in the history, and must lock its rows with "
    "select_for_update(). "
)


def propose(command: CommandFunction, arguments: dict[str, Any], proposal_id: str = "", **options: Any) -> Any:
    """Propose a command and wait for its result. See Command.propose() and Command.using().

    A retry with a `proposal_id` that cannot be proposed raises OutcomeUnknown again, never NotProposed.
    """
    captured = _check_and_capture(command)
    seconds = _timeout_of(command, options.get("timeout"))
    if not proposal_id:
        overload.refuse_during_pause(command, seconds)
    if _can_be_held(command, options):
        wait_while_held()
    entry = _entry(command, arguments, captured, **options)
    with effects.proposing(), forks.using_node:
        with Wait(WaitEvent.COMMIT, command=command.name):
            outcome = _attempt(entry, proposal_id)
            if _can_be_held(command, options) and entry.is_interrupted_by_release(outcome):
                wait_while_held()
                outcome = _attempt(entry, entry.renew(outcome))
        overload.note_outcome(command, seconds, outcome)
        if _waits_for_hooks(outcome):
            ended, timeout = entry.watch_hooks(outcome)
            with _hooks_wait(command):
                ended.wait(timeout)
        return value_of(outcome)


async def apropose(command: CommandFunction, arguments: dict[str, Any], proposal_id: str = "", **options: Any) -> Any:
    """Propose a command and await its result, like propose(). Cancelling the task leaves the outcome unknown."""
    # That proposer uses the connection, which belongs to the thread of synchronous code.
    if inline_proposer() is not None:
        return await sync_to_async(propose)(command, arguments, proposal_id, **options)
    seconds = _timeout_of(command, options.get("timeout"))
    if not proposal_id:  # before the capture, whose change of threads would be most of a refusal's cost
        try:
            overload.refuse_during_pause(command, seconds)
        except Overloaded:
            await asyncio.sleep(0)  # or a task that retries at once would keep all others from running
            raise
    captured = await _acheck_and_capture(command)
    if _can_be_held(command, options):
        await await_while_held()
    entry = _entry(command, arguments, captured, **options)
    with effects.proposing(), forks.using_node:
        with Wait(WaitEvent.COMMIT, command=command.name):
            outcome = await _attempt_async(entry, proposal_id)
            if _can_be_held(command, options) and entry.is_interrupted_by_release(outcome):
                await await_while_held()
                outcome = await _attempt_async(entry, entry.renew(outcome))
        overload.note_outcome(command, seconds, outcome)
        if _waits_for_hooks(outcome):
            ended, timeout = entry.watch_hooks(outcome)
            with _hooks_wait(command):
                await ended.wait_async(timeout)
        return value_of(outcome)


def _attempt(entry: EntryProposal, proposal_id: str) -> Outcome:
    return entry.propose_again(proposal_id) if proposal_id else entry.propose()


async def _attempt_async(entry: EntryProposal, proposal_id: str) -> Outcome:
    return await (entry.propose_again_async(proposal_id) if proposal_id else entry.propose_async())


def _can_be_held(command: CommandFunction, options: dict[str, Any]) -> bool:
    """Return whether the call may be held back while the node restarts for a release.

    A call with a timeout of its own may not, because that timeout covers every wait. Neither may raftlog's own
    commands, because a lock must be renewed in time, nor a hook's calls, because the node waits for hooks.
    """
    return options.get("timeout") is None and not (command.is_internal or in_hook.get())


def _check_and_capture(command: CommandFunction) -> Captured:
    """Refuse a proposal inside a transaction, and capture the caller's context.

    This must run in the thread of the caller's queries, because an event loop has other connections. In the event loop,
    no transaction would seem to be open, and django-tenants would report the public schema.
    """
    refuse_inside_transaction(current_settings().database, command.name, alternative=_CALL_DIRECTLY)
    return capture(command.middleware)


async def _acheck_and_capture(command: CommandFunction) -> Captured:
    """Run _check_and_capture() in the thread of the caller's queries.

    The event loop's thread is used only if that thread cannot be reached, and has no context to capture.
    """
    if has_project_middleware(command.middleware) or needs_user():
        return await sync_to_async(_check_and_capture)(command)
    if _is_loop_inside_sync_to_async():
        return _check_and_capture(command)
    has_started = False

    def run() -> Captured:
        nonlocal has_started
        has_started = True
        return _check_and_capture(command)

    try:
        return await sync_to_async(run)()
    except RuntimeError:
        if has_started:
            raise
    return run()  # this task has outlived its request, and so that request's thread and transaction


def _is_loop_inside_sync_to_async() -> bool:
    """Return whether this event loop was started inside a sync_to_async() call of another one.

    Under ASGI, sync_to_async() would wait forever for the thread of a synchronous view that calls asyncio.run().
    """
    outer = calling_event_loop()
    return outer is not None and outer is not asyncio.get_running_loop() and outer.is_running()


def _waits_for_hooks(outcome: Outcome) -> bool:
    """Return whether the caller must wait for the hooks of its call.

    A hook does not wait, because a chain of hooks that propose would occupy a thread for each link.
    """
    return outcome.has_hooks and not in_hook.get()


def _hooks_wait(command: CommandFunction) -> Wait:
    reason = f"the on_commit() hooks of the command {command.name!r} are not known to have ended"
    wait = Wait(WaitEvent.HOOKS, holder=lambda: reason)
    wait.cause = WaitEvent.HOOKS, reason  # without `raft run`, no node would explain it
    return wait


def _entry(
    command: CommandFunction,
    given: dict[str, Any],
    captured: Captured,
    timeout: float | None = None,
    key: IdempotencyName | None = None,
) -> EntryProposal:
    """Validate and encode the call. If this raises, nothing was proposed."""
    body = command.encode(given, current_settings().max_command_bytes, key, captured)
    return EntryProposal(body, _timeout_of(command, timeout), waits_for_progress=timeout is None)


def _timeout_of(command: CommandFunction, given: float | None) -> float:
    """Return the seconds for which a call may wait. Raises ValueError."""
    if given is None:
        usual = effects.timeout(current_settings().proposal_timeout)
        return min(usual + max(command.time_limit - DEFAULT_TIME_LIMIT, 0), MAX_TIMEOUT)
    if not 0 < given <= MAX_TIMEOUT:
        raise ValueError(f"timeout is {given!r}; it must be above 0 and at most {MAX_TIMEOUT} seconds")
    return given


def refuse_inside_transaction(alias: str, name: str, alternative: str = "") -> None:
    """Raise InsideTransaction if proposing would deadlock the caller. `alternative` is added to the advice."""
    if in_command.get():
        raise InsideTransaction(
            f"{name}: a command cannot propose another command, which could only run after it. Call the other command "
            "directly, or propose it in transaction.on_commit()"
        )
    data_migrations.refuse_write_to(alias)
    connection = connections[alias]
    if isinstance(connection, BackendPort) and connection.holds_write_lock():
        raise InsideTransaction(
            f"{name}: this thread's migration holds the write lock, which the command would wait for. Call the "
            "function directly, or propose it after the migration"
        )
    if connection.in_atomic_block if inline_proposer() is None else is_inside_transaction(connection):
        raise InsideTransaction(
            f"{name}: this thread has an open transaction on DATABASES[{alias!r}], which would block the proposal. "
            f"Propose before or after the atomic block, or mark the view with {non_atomic_decorator(alias)}. "
            f"{alternative}In tests, use the raft_inline fixture or RaftInlineTestCase"
        )


def value_of(outcome: Outcome) -> Any:
    """Return the command's result, or raise its failure or the reason why there is no result."""
    if outcome.status == APPLIED:
        return decode_result(outcome.result)
    if outcome.status == FAILED:
        raise decode_failure(outcome.result)
    if outcome.status == UNKNOWN:
        raise OutcomeUnknown(refusal_of(outcome)[1], format_proposal_id(outcome.key))
    raise proposal_failure(outcome)
