"""System checks that this release can run its commands, and the calls that earlier releases have scheduled."""

import contextlib
from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec
from django.core.checks import CheckMessage, Tags
from django.db import DatabaseError, connections

from raftlog.apply.administration import administration_of
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.checks import check, error, warning
from raftlog.commands.registry import idempotent_result_types, registry
from raftlog.conf import Settings
from raftlog.exceptions import CommandNotSupported

# Every process registers the checks, but few find a waiting call.
lazy from raftlog.commands.middleware import wrapping
lazy from raftlog.commands.values import codec, named

PAGE_ROWS: Final = 200  # each may take MAX_COMMAND_BYTES


@check()
def check_annotations(settings: Settings) -> Iterator[CheckMessage]:
    """Report an annotation that could not be resolved at its definition, and is still unusable (E029)."""
    value_types = list(idempotent_result_types.values())
    for command in filter(None, map(registry.get, registry.known())):
        value_types += [*command.arguments.types.values(), command.result_type]
    for value_type in value_types:
        try:
            value_type.resolve()
        except TypeError as problem:
            yield error("E029", f"{problem}.", "Correct the annotation, because raftlog restores values by it.")


@check()
def check_schedules(settings: Settings) -> Iterator[CheckMessage]:
    """Report a periodic command that could never run (E031)."""
    for command in filter(None, map(registry.get, registry.known())):
        try:
            command.parse_schedule()
        except ValueError as problem:
            hint = 'Declare it as in @command(cron="0 3 * * *", time_zone="Europe/Berlin"), without required arguments.'
            yield error("E031", f"The command {command.name!r} cannot run periodically, because {problem}.", hint)


@check(tag=Tags.database, raftlog_engine=True, shown_by="migrate")
def check_waiting_calls(settings: Settings) -> Iterator[CheckMessage]:
    """Warn about waiting scheduled calls that this release cannot run (W021)."""
    counts = Counter((name, _why_unsupported(body)) for name, body in _waiting_calls(settings.database))
    for (name, reason), count in sorted(counts.items()):
        if reason:
            calls = "call" if count == 1 else "calls"
            message = f"This release cannot run {count} waiting {calls} of {name!r}, because {reason}."
            hint = (
                "Keep the command and its old arguments until its calls have run, or cancel them. If you have renamed "
                f"the function, declare it with @command(name={name!r})."
            )
            yield warning("W021", message, hint)


def _waiting_calls(alias: str) -> Iterator[tuple[str, bytes]]:
    """Yield the name and body of each call that the project has scheduled. The first `migrate` creates the table."""
    select = f"SELECT id, failed_at, command, body FROM {ScheduledCall._meta.db_table}"
    last = 0
    with contextlib.suppress(DatabaseError), administration_of(connections[alias]).querying() as query:
        while rows := query(f"{select} WHERE due_at IS NULL AND id > {last} ORDER BY id LIMIT {PAGE_ROWS}"):
            yield from ((name, bytes(body)) for _, failed_at, name, body in rows if not failed_at)
            last = rows[-1][0]


def _why_unsupported(encoded: bytes) -> str:
    """Return why this release cannot run a call, or "" if it can. The reason quotes no argument (rule: secrets)."""
    try:
        body = codec.decode_command(encoded)
    except msgspec.DecodeError:
        return "it cannot decode the stored arguments"
    command = registry.get(body.name)
    if command is None:
        return "it has no such command"
    try:
        wrapping.check_required(command.middleware, body)
        command.arguments.receive(body.arguments)
    except CommandNotSupported:
        return "the required command middleware has changed"
    except named.Mismatch as mismatch:
        return f"the command {mismatch}"
    except Exception as problem:  # noqa: BLE001  (`__post_init__()` may raise anything, which must not stop `migrate`)
        return f"restoring the arguments raises {type(problem).__name__}"
    return ""
