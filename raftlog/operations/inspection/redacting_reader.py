"""Reads a log without the values that have the name of a secret, for the admin and `raft log` (rule: secrets)."""

from collections.abc import Collection
from typing import Any, Final

from raftlog.apply.batch import Entry
from raftlog.apply.metadata.rejections import Rejections
from raftlog.commands.registry import registry
from raftlog.commands.values.encryption import ENCRYPTED
from raftlog.commands.values.secret_values import HIDDEN_NAME, has_placeholder, is_text, scalars_in
from raftlog.operations.inspection.read_log import Reader
from raftlog.operations.inspection.secrets import (
    failure_without_secrets,
    hide,
    without_secret_literals,
    without_secrets,
)
from raftlog.utils.redaction import OMITTED

MAX_SEARCHES: Final = 200  # of one result, because a search for each of its secrets would take quadratic time


class RedactingReader(Reader):
    """Hides secrets before a search sees the entry, because a match would confirm a guess."""

    shows_outcome_texts = True

    def describe(self, entry: Entry, known: Rejections | None) -> list[dict[str, Any]]:
        items = super().describe(entry, known)
        for item in items:
            if "command" in item:
                redact_call(item, shows_texts=self.shows_outcome_texts)
            for change in item.get("changes", ()):
                _redact_change(change)
        return items


def redact_call(call: dict[str, Any], *, shows_texts: bool = True) -> None:
    """Hide the secrets of a described call. Without `shows_texts`, its outcome keeps only its class and numbers."""
    name, arguments = call["command"], call["arguments"]
    command = registry.get(name)
    is_marked = call.get("sensitive") or (command is not None and command.arguments.sensitive)
    if arguments:
        call["arguments"] = without_secrets(name, arguments)
    # The outcome and the idempotency key may repeat a secret argument, also one that cannot be read here.
    has_secret_argument = arguments is None or has_placeholder(arguments) or _has_changed(arguments, call["arguments"])
    if is_marked or has_secret_argument or HIDDEN_NAME.search(name):
        call |= {part: hide(call[part]) for part in ("idempotency_key", "idempotency_scope") if call.get(part)}
        shows_texts = False
    if call.get("message") is not None:
        texts = failure_without_secrets(call["exception"], call["message"], call["traceback"]) if shows_texts else None
        call["message"], call["traceback"] = texts or ("", "")
    elif call.get("result") is not None:
        result = hide(call["result"]) if is_marked else without_secrets(name, {"result": call["result"]})["result"]
        is_shown = shows_texts and not _may_repeat_secret(call["result"], result)
        call["result"] = result if is_shown else _without_texts(result)


def _has_changed(arguments: dict[str, Any], shown: dict[str, Any]) -> bool:
    return any(shown[name] is not value for name, value in arguments.items())


def _may_repeat_secret(result: Any, shown: Any) -> bool:
    """Return whether a text that is hidden under its name may also be part of another text, such as a link."""
    texts = {str(part) for part in scalars_in(shown) if is_text(part)}
    hidden, joined = {str(part) for part in scalars_in(result) if is_text(part)} - texts, "\n".join(texts)
    return len(hidden) > MAX_SEARCHES or any(secret in joined for secret in hidden)


def _without_texts(result: Any) -> Any:
    """Return the numbers of a result, with a mark for each text. A dict becomes a list, because keys are texts too."""
    parts = [OMITTED if is_text(part) and part != ENCRYPTED else part for part in scalars_in(result)]
    return parts if isinstance(result, Collection) and not isinstance(result, str | bytes) else parts[0]


def _redact_change(change: dict[str, Any]) -> None:
    for part in ("key", "values"):
        if change.get(part):
            change[part] = without_secrets(change["table"], change[part], change.get("former_columns", ()))
    if "sql" in change:
        change["sql"] = without_secret_literals(change["sql"])
