"""Decides what the log stores of a call that has ended (rule: secret arguments).

An entry carries the call's changes, so nothing needs its arguments again, except to show them.
"""

import msgspec
from msgspec.structs import replace

from raftlog.apply.failures import read_failure
from raftlog.commands.function import CommandFunction
from raftlog.commands.values import codec
from raftlog.commands.values.codec import CommandBody
from raftlog.commands.values.exception_state import with_plain_values
from raftlog.commands.values.secret_values import Secrets, mentions_secret
from raftlog.raft.server.ports import FAILED


def without_secrets(command: CommandFunction | None, body: bytes, status: int, result: bytes) -> tuple[bytes, bytes]:
    """Return the encoded call and its result as they may be stored. `command` is None if this release lacks it."""
    # A call that the leader could not take may have arguments that only the caller's release marks.
    if not (status == FAILED or command is None or command.arguments.sensitive or mentions_secret(body)):
        return body, result
    try:
        call = codec.decode_command(body)
    except msgspec.DecodeError:
        return codec.encode_command(codec.name_of_command(body), {}), result
    secrets = Secrets()
    arguments = secrets.remove_from(call.arguments, _marked(command, call))
    context = secrets.remove_from(call.context)
    if not secrets.removed:
        return body, result
    keyed = call.keyed and replace(call.keyed, digest=b"")  # which would confirm a guess
    stored = codec.encode_command(call.name, arguments, keyed, context, call.required)
    return stored, _unquoted(result, secrets) if status == FAILED else result


def has_secret_arguments(command: CommandFunction, call: CommandBody) -> bool:
    secrets = Secrets()
    secrets.remove_from(call.arguments, _marked(command, call))
    return bool(secrets.removed)


def _marked(command: CommandFunction | None, call: CommandBody) -> set[str]:
    return call.arguments.keys() - (command.arguments.names - command.arguments.sensitive if command else set())


def _unquoted(result: bytes, secrets: Secrets) -> bytes:
    failure = read_failure(result)
    state = failure.state and with_plain_values(failure.state, secrets.unquoted)
    text, traceback = secrets.unquoted(failure.text), secrets.unquoted(failure.traceback)
    return msgspec.msgpack.encode(replace(failure, text=text, traceback=traceback, state=state))
