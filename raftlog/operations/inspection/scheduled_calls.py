"""Describes the row of a scheduled call like a call in the log, so that redact_call() hides the same secrets."""

from typing import Any

import msgspec

from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.values import codec, named


def describe_scheduled(call: ScheduledCall) -> dict[str, Any]:
    """Return the command, the arguments and the latest failure. What is missing or cannot be decoded is None."""
    failure = decrypt_failure(bytes(call.failure)) if call.failure else None
    try:
        arguments = named.plain(codec.decode_command(call.body).arguments)
    except msgspec.DecodeError:  # a newer release has stored the call
        arguments = None
    return {
        "command": call.command,
        "arguments": arguments,
        "exception": failure and failure.name,
        "message": failure and failure.text,
        "traceback": failure and failure.traceback,
    }
