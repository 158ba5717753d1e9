"""Looks up and runs a command's function in the apply thread. Its return value or exception becomes the result."""

from __future__ import annotations

from contextlib import nullcontext

from django.db import IntegrityError, transaction
from django.db.utils import Error as DjangoDatabaseError

from raftlog.apply.applying import applying
from raftlog.apply.batch import Entry
from raftlog.apply.connection import ApplyConnection
from raftlog.apply.dispatch import CommandRun
from raftlog.apply.failures import Blame, blame, is_refusal, lacks_schema
from raftlog.apply.metadata.sessions import Result
from raftlog.apply.metadata.tables import IdempotencyKey, require_table
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.transactions.results import Unexplained
from raftlog.commands import codec, idempotency
from raftlog.commands.codec import CommandBody
from raftlog.commands.context import CommandContext
from raftlog.commands.failures import encode_failure, report_failure
from raftlog.commands.other_databases import other_databases_refused
from raftlog.commands.registry import CommandFunction, Registry, registry
from raftlog.exceptions import ApplyStopped, InvalidEntry, MalformedEntry, NotMigrated, UnknownEntry
from raftlog.raft.consensus.entries import HEADER_BYTES
from raftlog.raft.server.ports import APPLIED, FAILED


class Runner:
    """Runs the commands of a registry for the state machine. Implements apply.dispatch.CommandRunner."""

    def __init__(self, commands: Registry = registry) -> None:
        self._commands = commands

    def run(self, database: ApplyConnection, entry: Entry, mode: Mode, rejected_with: Exception | None) -> CommandRun:
        try:
            command, body = find_command(self._commands, entry)
        except MalformedEntry as error:
            return CommandRun(_malformed(entry, error), None, None)
        context = CommandContext(index=entry.index, term=entry.term, log_time=entry.log_time, command=command.name)
        applying.command, cause = context, None
        try:
            if rejected_with is not None:
                raise rejected_with
            with nullcontext() if mode is Mode.TOGETHER else transaction.atomic(using=database.alias):
                result = run(database.alias, command, context, body)
                database.check_command(entry.index, mode)
        except BaseException as error:  # noqa: BLE001  (judge() records it, or raises)
            result, cause = judge(database, command, entry, mode, error)
            context.effects.clear()
        finally:
            applying.command = None
        return CommandRun(result, cause, context)

    def failure_if_malformed(self, entry: Entry) -> Result | None:
        try:
            codec.decode_command_entry(memoryview(entry.payload)[HEADER_BYTES:])
        except MalformedEntry as error:
            return _malformed(entry, error)
        except InvalidEntry:
            pass  # a newer release may understand it, and only the host that runs it has to
        return None


def _malformed(entry: Entry, error: MalformedEntry) -> Result:
    return Result(FAILED, entry.index, encode_failure(error))


def find_command(commands: Registry, entry: Entry) -> tuple[CommandFunction, CommandBody]:
    """The function that an entry names, and the body of the entry. Raises UnknownEntry, MalformedEntry."""
    try:
        body = codec.decode_command_entry(memoryview(entry.payload)[HEADER_BYTES:])
    except MalformedEntry:
        raise
    except InvalidEntry as error:
        raise UnknownEntry(f"entry {entry.index}: {error}, and restart the node") from error
    name, version = body.name, body.version
    command = commands.get(name, version)
    if command is None:
        known = [v for n, v in commands.known() if n == name]
        have = f"it knows version {', '.join(map(str, known))}" if known else "it knows none of that name"
        raise UnknownEntry(
            f"entry {entry.index} is the command {name!r} version {version}, which this node does not know: {have}. "
            "Install the code that defines it and restart the node"
        )
    if mismatch := command.arguments.mismatch(body.arguments):
        raise UnknownEntry(
            f"entry {entry.index}: {command!r} {mismatch}. The process that proposed it runs different code. Increase "
            "@command(version=…) with each change"
        )
    return command, body


def run(alias: str, command: CommandFunction, context: CommandContext, body: CommandBody) -> Result:
    """Run the command unless it already ran under the same idempotency key. The function's exceptions propagate."""
    keyed = body.keyed
    recorded = None
    if keyed is not None:
        require_table(IdempotencyKey, "idempotency keys", alias)
        recorded = idempotency.find(alias, keyed, context.log_time)
        if recorded is not None and not recorded.has_expired:
            return Result(APPLIED, recorded.at, recorded.result)
    with other_databases_refused(alias):
        value = command.function(context, **command.arguments.restore(body.arguments))
    encoded = command.encode_result(value)
    if keyed is not None:
        idempotency.record_command(alias, keyed, recorded, context.index, context.log_time, encoded)
    return Result(APPLIED, context.index, encoded)


def judge(
    database: ApplyConnection, command: CommandFunction, entry: Entry, mode: Mode, error: BaseException
) -> tuple[Result, Unexplained | None]:
    """Return the failure to record for a command that raised `error`.

    Its changes have already been rolled back, except in Mode.TOGETHER. The second value is set if the failure may be
    specific to this host, in which case a majority has to confirm it.

    Raises:
        RetryBatch: The failure can only be classified in another mode.
        ApplyStopped: Only this node is unable to run the command.
        A database error: The database is unavailable, or a trigger has rolled back the transaction.
    """
    failure = database.failure
    if failure is not None:  # it counts even if the command caught it
        if isinstance(failure, IntegrityError) or not is_refusal(failure):
            raise failure  # with its own cause, which tells what kind of failure it is
        error, database.failure = failure, None  # the next entry of the transaction must not be blamed for it
    at_fault = blame(error, command.raises, database.driver_error)
    text = f"command {command.name!r}: {type(error).__name__}: {error}"
    if at_fault is Blame.INFRASTRUCTURE:
        if isinstance(error, DjangoDatabaseError):
            raise error
        raise DjangoDatabaseError(f"{type(error).__name__}: {error}") from error
    if mode is Mode.TOGETHER:
        raise RetryBatch(Mode.GUARDED) from error
    if isinstance(error, RetryBatch):
        raise error
    if at_fault is Blame.NODE:
        raise ApplyStopped(f"entry {entry.index}, {text}. Fix this on this host and restart the node") from error
    if failure is not None and lacks_schema(failure):  # the migration is a later entry, so apply cannot wait for it
        error = not_migrated(command, failure)
    cause = Unexplained("", None, text, is_refusal=True) if at_fault is Blame.UNCERTAIN else None
    return Result(FAILED, entry.index, report_failure(command, entry.index, error)), cause


def not_migrated(command: CommandFunction, error: BaseException) -> NotMigrated:
    """Return the failure of a command whose statement has raised `error` for lack of a table or column."""
    return NotMigrated(
        f"the command {command.name!r} uses a table or column that is missing from the replicated database: {error}"
    )
