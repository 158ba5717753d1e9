"""Reads a log without the values that have the name of a secret, for the admin and `raft log` (rule: secrets)."""

from typing import Any

from raftlog.apply.batch import Entry
from raftlog.apply.metadata.rejections import Rejections
from raftlog.commands.values.secret_values import has_placeholder
from raftlog.operations.inspection.read_log import Reader
from raftlog.operations.inspection.secrets import (
    failure_without_secrets,
    hide,
    without_secret_literals,
    without_secrets,
)


class RedactingReader(Reader):
    """Hides secrets before a search sees the entry, because a match would confirm a guess."""

    def describe(self, entry: Entry, known: Rejections | None) -> list[dict[str, Any]]:
        items = super().describe(entry, known)
        for item in items:
            if "command" in item:
                redact_call(item)
            for change in item.get("changes", ()):
                _redact_change(change)
        return items


def redact_call(call: dict[str, Any]) -> None:
    command, arguments = call["command"], call["arguments"]
    # The outcome may quote a secret argument. It is readable if it was stored before the cluster could encrypt it.
    has_secrets = has_placeholder(arguments)
    if has_secrets and call.get("message") is not None:
        call["message"] = call["traceback"] = ""
    elif call.get("message") is not None:
        call["message"], call["traceback"] = failure_without_secrets(
            command, arguments or {}, call["exception"], call["message"], call["traceback"]
        )
    if arguments:
        call["arguments"] = without_secrets(command, arguments)
    if has_secrets and call.get("result") is not None:
        call["result"] = hide(call["result"])
    elif call.get("result") is not None:
        call |= without_secrets(command, {"result": call["result"]})


def _redact_change(change: dict[str, Any]) -> None:
    for part in ("key", "values"):
        if change.get(part):
            change[part] = without_secrets(change["table"], change[part], change.get("former_columns", ()))
    if "sql" in change:
        change["sql"] = without_secret_literals(change["sql"])
