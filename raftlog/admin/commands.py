"""The "Commands" page: each registered command with its signature, its recent outcomes and its usual duration."""

import inspect
import math
import re
from collections import Counter
from typing import Any, Final

from django.http import HttpRequest, HttpResponseBase

from raftlog.admin.log_filter import FILTERED_OUTCOMES
from raftlog.admin.log_reader import EXPECTED, log_unreadable, open_reader
from raftlog.admin.log_sentences import OUTCOMES
from raftlog.admin.log_values import readable
from raftlog.admin.pages import TIMEOUT, may, render
from raftlog.apply.transactions.write_set import decode_outline
from raftlog.commands.arguments import signature_of
from raftlog.commands.function import CommandFunction
from raftlog.commands.registry import registry
from raftlog.commands.values import codec, named
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.inspection.entries import FAILED, SUCCEEDED, shorten, time_of
from raftlog.operations.inspection.secrets import without_secrets
from raftlog.operations.status.call_durations import median_durations
from raftlog.raft.consensus.entries import SCHEMA, TRANSACTION
from raftlog.utils.redaction import OMITTED

MAX_ENTRIES: Final = 2_000  # in which calls are counted
MAX_CALLS: Final = 20_000  # because an entry may have many
COUNT_TIME: Final = 0.5  # seconds after which the page shows what it has counted
USUAL_OUTCOMES: Final = (SUCCEEDED, EXPECTED, FAILED)  # the others have a column only if they have occurred
_MODULE_PREFIX: Final = re.compile(r"\b(?:[a-z_]\w*\.)+")


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    settings = current_settings()
    counts: Counter[tuple[str, str]] = Counter()
    try:
        counts, context["period"] = count_calls(settings)
    except (RaftlogError, OSError) as error:
        context["problem"] = log_unreadable(error)
    seen = {outcome for _name, outcome in counts}
    outcomes = [each for each in OUTCOMES if each in USUAL_OUTCOMES or each in seen] if "period" in context else []
    durations = median_durations(settings, TIMEOUT)
    commands = [command for name in registry.known() if (command := registry.get(name))]
    schedules = registry.schedules()
    rows = [
        {
            "name": command.name,
            "is_internal": command.is_internal,
            "signature": signature_text(command, shows_defaults=may(request, "read_arguments")),
            "cron": schedules.get(command.name),
            "raises": [kind.__name__ for kind in command.raises],
            "counts": [(each, OUTCOMES[each], counts[command.name, each]) for each in outcomes],
            "duration": duration_text(*durations[command.name]) if command.name in durations else "",
        }
        for command in commands
    ]
    context |= {
        "commands": [row for row in rows if not row["is_internal"]],
        "own_commands": [row for row in rows if row["is_internal"]],
        "outcome_names": [OUTCOMES[each] for each in outcomes],
        "filtered_outcomes": FILTERED_OUTCOMES,
        "has_durations": bool(durations),
    }
    return render(request, "commands", context)


def count_calls(settings: Settings) -> tuple[Counter[tuple[str, str]], dict[str, Any]]:
    """Count the newest calls by command and outcome, and return the period too. Raises RaftlogError, OSError."""
    with open_reader(settings, access=None) as reader:
        last = reader.source.last_index
        first = max(reader.source.first_index, last - MAX_ENTRIES + 1)
        calls, reached = reader.newest(lambda item: "command" in item, first, last, MAX_CALLS, _has_calls, COUNT_TIME)
        # A cluster's first entry has no time.
        since = next(filter(None, map(time_of, reader.entries(reached, min(reached + 1, last)))), None)
    counts = Counter((call["command"], call["outcome"]) for call in calls)
    return counts, {"entries": last - reached + 1, "since": since}


def _has_calls(payload: bytes, is_rejected: bool) -> bool:
    outline = decode_outline(payload) if payload[0] in (TRANSACTION, SCHEMA) else None
    return outline is not None and outline.group is not None


def signature_text(command: CommandFunction, *, shows_defaults: bool) -> str:
    """Return a command's signature, for example "(item_id: int, quantity: int = 1) → Order".

    A default is an argument's value, so it appears only with `shows_defaults` (rule: secrets).
    """
    parameters = []
    signature = signature_of(command.function)  # forward references are defined by now
    for name in command.arguments.parameters:
        parameter = signature.parameters[name]
        text = name if parameter.annotation is parameter.empty else f"{name}: {_type_text(parameter.annotation)}"
        if parameter.default is not parameter.empty:
            text += f" = {_default_text(command, parameter) if shows_defaults else OMITTED}"
        parameters.append(text)
    result = signature.return_annotation
    return f"({', '.join(parameters)})" + ("" if result is inspect.Signature.empty else f" → {_type_text(result)}")


def _default_text(command: CommandFunction, parameter: inspect.Parameter) -> str:
    """Return a parameter's default as text, without its secrets.

    The value is shown in the form that it would have in the log, where secret fields can be found by their names.
    """
    try:
        value = named.plain(codec.decode(codec.encode(parameter.default)))
    except codec.CannotEncode:
        return OMITTED
    return shorten(readable(without_secrets(command.name, {parameter.name: value})[parameter.name]))


def _type_text(annotation: Any) -> str:
    return _MODULE_PREFIX.sub("", annotation if isinstance(annotation, str) else inspect.formatannotation(annotation))


def duration_text(low: float, high: float) -> str:
    """Format a range of seconds, for example as "2–5 ms"."""
    if high == math.inf:
        return f"over {low:g} s"
    return f"{low:g}–{high:g} s" if high >= 1 else f"{low * 1000:g}–{high * 1000:g} ms"
