"""Carries a command's exception to its caller: a declared one with its attributes, any other with its traceback.

The functions take no lock and may be called from any thread.
"""

import inspect
import logging
import textwrap
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from types import TracebackType
from typing import Any, Final, Protocol

import msgspec
from django.db import DataError, IntegrityError
from msgspec.structs import replace

from raftlog.apply.failures import MAX_TEXT, Failure, describe_failure, read_failure, storable, type_name
from raftlog.commands.transient import is_transient
from raftlog.commands.values.encryption import KeyMissing, decrypt, encrypt
from raftlog.commands.values.exception_state import encode_state, rebuild
from raftlog.commands.values.incidental import message_to_store
from raftlog.conf import current_settings
from raftlog.exceptions import CommandFailed, CommandNotSupported, CommandTimedOut, IdempotencyKeyReused
from raftlog.exceptions.commands import CommandBlocked, CommandCrashed, NotMigrated
from raftlog.utils.log_fields import log_fields
from raftlog.utils.program import migrate_command
from raftlog.utils.reporting import report_exception

logger = logging.getLogger("raftlog.commands")

MAX_TRACEBACK: Final = 8_000  # characters that are kept from the end of a traceback
_FIX_OR_DECLARE: Final = "Fix it, or list the exception in raises=[…]"

# These keep their type without being declared.
_KEPT: Final[dict[str, type[Exception]]] = {
    type_name(kind): kind
    for kind in (IntegrityError, DataError, IdempotencyKeyReused, NotMigrated, CommandNotSupported, CommandBlocked)
}
# The failures of a call whose worker has ended.
_STOPPED: Final = {type_name(kind): kind for kind in (CommandTimedOut, CommandCrashed)}
# Exceptions that commands declare, by the name under which they are recorded.
# Only declare() adds to this dict, at import time. Any thread may read the dict without a lock.
_declared: dict[str, type[Exception]] = {}


class FailedCommand(Protocol):
    """What a failure needs from its CommandFunction."""

    function: Callable[..., Any]
    raises: tuple[type[Exception], ...]

    @property
    def name(self) -> str: ...


class CommandTraceback(Exception):
    """The `__cause__` of a command's failure, so that the caller's traceback includes that of the function."""


def declare(kinds: Iterable[type[Exception]], where: str) -> tuple[type[Exception], ...]:
    """Register the exceptions that a command declares. Raises TypeError for any that can't be a command's result."""
    declared = tuple(kinds)
    for kind in declared:
        if not isinstance(kind, type) or not issubclass(kind, Exception):
            raise TypeError(f"{where}: raises=[…] must list subclasses of Exception, not {kind!r}")
        _declared[type_name(kind)] = kind
    return declared


def describe(
    command: FailedCommand, error: BaseException, *, is_scheduled: bool = False
) -> tuple[bytes, Callable[[], None] | None]:
    """Return the result of a call that has raised `error`, and a function that logs an unexpected error."""
    if isinstance(error, command.raises) and not is_scheduled:
        return encode_failure(error, command.raises, command.function.__module__.partition(".")[0]), None
    failure = _name_and_text(error, command.raises)
    frames = _frames_from(command.function, error.__traceback__)
    if frames is not None:
        text = _format_traceback(error, frames)
        failure = replace(failure, traceback=storable(text[-MAX_TRACEBACK:]))
    elif isinstance(error, CommandNotSupported):
        failure = replace(failure, is_transient=True)
    if is_scheduled and is_transient(error):
        failure = replace(failure, is_transient=True)
    if failure.name in _KEPT and not is_scheduled:
        return msgspec.msgpack.encode(failure), None
    fix = "Find the call with `manage.py raft scheduled`" if is_scheduled else _FIX_OR_DECLARE
    what = f"raised {failure.name} and was rolled back. {fix}"
    return msgspec.msgpack.encode(failure), partial(_report, command.name, failure.name, what, error, frames)


def report_stopped(
    name: str, kind: type[CommandFailed], what: str, stack: str, *, has_ended_leader: bool = False
) -> bytes:
    """Log that the command worker has ended during a call of the command `name`, and return the call's result."""
    failure = Failure(
        type_name(kind),
        f"the command {name!r} {what}",
        stack[-MAX_TRACEBACK:],
        is_transient=True,
        has_ended_leader=has_ended_leader,
    )
    error = _exception_for(failure)
    error.add_note(stack)  # the frames were in another process
    fields = log_fields("command_failed", about=name, reason=failure.name)
    report_exception(logger, failure.text, error, extra=fields, shown=stack.rstrip())
    return msgspec.msgpack.encode(failure)


def _report(name: str, reason: str, what: str, error: BaseException, frames: TracebackType | None) -> None:
    fields = log_fields("command_failed", about=name, reason=reason)
    report_exception(logger, f"the command {name!r} {what}", error, extra=fields, frames=frames)


def _frames_from(function: Callable[..., Any], frames: TracebackType | None) -> TracebackType | None:
    """Skip raftlog's own frames. Return None if `function` did not raise the exception."""
    codes = {getattr(each, "__code__", None) for each in (function, inspect.unwrap(function))}
    while frames is not None and frames.tb_frame.f_code not in codes:
        frames = frames.tb_next
    return frames


def _format_traceback(error: BaseException, frames: TracebackType | None) -> str:
    """Return the traceback of a command's exception as text.

    Chained exceptions appear without their messages, which may quote data that the function did not raise.
    """
    lines = [*_format_frames(frames), f"{type_name(type(error))}: {message_to_store(error)}\n"]
    lines += [f"{note}\n" for note in getattr(error, "__notes__", ())]
    for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        lines.append(textwrap.indent(_format_traceback(member, member.__traceback__), "    "))
    seen = {id(error)}
    while (earlier := _chained_to(error)) is not None and id(earlier) not in seen:
        seen.add(id(earlier))
        ending = f"{type_name(type(earlier))}\n\nThe above exception led to the following exception:\n\n"
        lines = [*_format_frames(earlier.__traceback__), ending, *lines]
        error = earlier
    return "".join(lines)


def _format_frames(frames: TracebackType | None) -> list[str]:
    return ["Traceback (most recent call last):\n", *traceback.format_tb(frames)] if frames else []


def _chained_to(error: BaseException) -> BaseException | None:
    return error.__cause__ if error.__suppress_context__ else error.__context__


def _name_and_text(error: BaseException, declared: tuple[type[Exception], ...]) -> Failure:
    return replace(describe_failure(error, declared), text=storable(message_to_store(error)[:MAX_TEXT]))


def encode_failure(error: BaseException, declared: tuple[type[Exception], ...] = (), package: str = "") -> bytes:
    """Return the result for `error`, without a traceback. `package` is the top-level package of the command."""
    failure = _name_and_text(error, declared)
    if isinstance(error, declared):
        failure = replace(failure, state=encode_state(error, package))
    elif isinstance(error, CommandNotSupported):
        failure = replace(failure, is_transient=True)
    return msgspec.msgpack.encode(failure)


def encrypt_failure(result: bytes) -> bytes:
    """Return the failure with nothing readable but its class (rule: encrypted calls)."""
    failure = read_failure(result)
    texts = encrypt(msgspec.msgpack.encode([failure.text, failure.traceback]))
    state = failure.state and encrypt(failure.state)
    return msgspec.msgpack.encode(replace(failure, text="", traceback="", state=state, encrypted_texts=texts))


def decrypt_failure(result: bytes) -> Failure:
    """Return a recorded failure with its texts and its state. Without the secret, its text says what is missing."""
    failure = read_failure(result)
    if not failure.encrypted_texts:
        return failure
    try:
        text, frames = msgspec.msgpack.decode(decrypt(failure.encrypted_texts))
    except KeyMissing as error:
        return replace(failure, text=f"its message {error}", state=b"", encrypted_texts=b"")
    return replace(failure, text=text, traceback=frames, state=decrypt(failure.state), encrypted_texts=b"")


def decode_failure(result: bytes) -> Exception:
    """Return the exception to raise at the caller for a recorded failure."""
    failure = decrypt_failure(result)
    error = _exception_for(failure)
    if failure.traceback:
        error.__cause__ = CommandTraceback(f"the command's function was here:\n{failure.traceback.rstrip()}")
    return error


def _exception_for(failure: Failure) -> Exception:
    if failure.state and failure.name in _declared:
        return rebuild(_declared[failure.name], failure.state, failure.text)
    kind = _KEPT.get(failure.name)
    if kind is None:
        return _STOPPED.get(failure.name, CommandFailed)(failure.name, failure.text, failure.traceback)
    if kind is NotMigrated:  # the advice depends on the caller's settings, and so is not part of the result
        return NotMigrated(f"{failure.text}; run `{migrate_command(current_settings().database)}`")
    return kind(failure.text)
