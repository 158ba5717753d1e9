"""Redacts secrets, such as Django session keys, password hashes and tokens, from rows and commands that are displayed.

Permissions decide who sees a row at all (rule: secrets). This is a second precaution, because those who may view users
or sessions must still not be able to log in as them. It goes by the name of the table, column, command, argument or
field, and so cannot be complete. The functions are thread-safe.
"""

import re
from collections.abc import Collection, Mapping
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from django.apps import apps

from raftlog.commands.registry import registry
from raftlog.commands.values.encryption import ENCRYPTED
from raftlog.commands.values.secret_values import HIDDEN_LABEL, HIDDEN_NAME, NOT_STORED, Replacer, scalars_in
from raftlog.conf import current_settings
from raftlog.utils.redaction import OMITTED, error_without_values, without_credentials

# These columns hold values whose names cannot be checked: encoded calls and results, or the key and name of any object.
_OPAQUE_COLUMNS: Final = {
    "raftlog_scheduledcall": ("body", "failure"),
    "raftlog_idempotencykey": ("scope", "key", "result", "digest"),
    "django_admin_log": ("object_id", "object_repr"),
}
# The parts of PostgreSQL's message that quote a row or a statement. They also survive in `raise Invalid(str(error))`.
_DETAIL: Final = re.compile(r"(DETAIL|CONTEXT|QUERY):  |LINE \d+: ")
_DATABASE_MODULES: Final = ("django.db.utils.", "psycopg.", "psycopg2.", "sqlite3.")
_POSITION: Final = re.compile(r"(column|key) \d+")  # the name of a value whose column is not known
_PLACEHOLDER: Final = re.compile(r"hidden [0-9a-f]{8}")
_LITERAL: Final = re.compile(r"'(?:[^']|'')*'")


def hide(value: Any) -> Any:
    """Return a placeholder for a secret. Equal secrets get the same one on all nodes, so differences still show."""
    if value is None or is_hidden(value) or (isinstance(value, str) and value in ("", NOT_STORED, ENCRYPTED)):
        return value
    text = ",".join(map(repr, scalars_in(value)))
    digest = blake2b(text.encode(), key=current_settings().secret_keys[0][:64], digest_size=4)
    return f"hidden {digest.hexdigest()}"


def is_hidden(value: Any) -> bool:
    """Return whether a value is a placeholder of hide()."""
    return isinstance(value, str) and _PLACEHOLDER.fullmatch(value) is not None


def without_secrets(table: str, values: Mapping[str, Any], former: Collection[str] = ()) -> dict[str, Any]:
    """Redact `values`, which are a row's columns or a command's arguments.

    `former` has the columns that may have been renamed since, possibly to the name of a secret.
    """
    return {
        name: hide(value) if _is_secret(table, name, is_former=name in former) else _HIDER.replace(value)
        for name, value in values.items()
    }


class _Hider(Replacer):
    def under_key(self, key: Any, value: Any) -> Any:
        return hide(value) if isinstance(key, str | bytes) and HIDDEN_NAME.search(str(key)) else value

    in_pair = under_key

    def text(self, text: str | bytes) -> Any:
        if isinstance(text, bytes):  # which is displayed as hex digits
            return text if _public_text(as_str := text.decode("latin-1")) == as_str else hide(text)
        return text if (public := _public_text(text)) == text else public


_HIDER: Final = _Hider()


def _public_text(text: str) -> str:
    """Hide the credentials of URLs, and all that follows the name of a secret or a database error's detail."""
    text = without_credentials(text, hide)
    for pattern in (_DETAIL, HIDDEN_LABEL):
        if (found := pattern.search(text)) and (rest := text[found.end() :]):
            text = text[: found.end()] + hide(rest)
    return text


def without_secret_literals(sql: str) -> str:
    """Redact the string literals of a statement that mentions a secret name."""
    has_secrets = HIDDEN_NAME.search(sql) or any(table in sql for table in _OPAQUE_COLUMNS)
    return _LITERAL.sub("'hidden'", sql) if has_secrets else sql


def failure_without_secrets(exception: str, message: str, traceback: str) -> tuple[str, str]:
    """Return the message and traceback of a call without what the database has quoted, and without named secrets."""
    public = _public_text(database_message(exception, message) if exception.startswith(_DATABASE_MODULES) else message)
    frames, found, rest = traceback.partition(f": {message}")
    if public != message:
        # Only the end of a long traceback is stored. If the start of the message is lost, all of it is the message.
        return public, f"{frames}: {public}\n" if found else ""
    return public, frames + found + _public_text(rest) if found else _public_text(traceback)  # the rest has the notes


def database_message(exception: str, message: str) -> str:
    """Return the first line of a database error. In a DataError, it also has the rejected value in quotes."""
    line = error_without_values(message)
    before, quote, _value = line.partition('"')
    return before + OMITTED if quote and exception.endswith("DataError") else line


@cache
def _is_secret(table: str, name: str, *, is_former: bool) -> bool:
    if has_secret_name(table, name):
        return True
    if not (is_former or _POSITION.fullmatch(name)):
        return False
    # The value comes from an older table schema, so it could belong to any column.
    models = [model for model in apps.get_models(include_auto_created=True) if model._meta.db_table == table]
    return not models or any(has_secret_name(table, field.column or "") for field in models[0]._meta.concrete_fields)


def has_secret_name(table: str, name: str) -> bool:
    """Return whether the values of this column, or of this argument of a command, are hidden."""
    without_schema = table.rpartition(".")[2]
    command = registry.get(table)
    listed = command.arguments.sensitive if command else _OPAQUE_COLUMNS.get(without_schema, ())
    return bool(HIDDEN_NAME.search(f"{table}.{name}")) or name in listed
