"""Redacts secrets, such as Django session keys, password hashes and tokens, from rows and commands that are displayed.

Permissions decide who sees a row at all (rule: secrets). This is a second precaution, because those who may view users
or sessions must still not be able to log in as them. It goes by the name of the table, column, command, argument or
field, and so cannot be complete. The functions are thread-safe.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from django.apps import apps

from raftlog.commands.registry import registry
from raftlog.commands.values.encryption import ENCRYPTED
from raftlog.commands.values.secret_values import MIN_QUOTED, NOT_STORED, is_secret_name
from raftlog.conf import current_settings
from raftlog.utils.redaction import OMITTED, error_without_values

# The cache may hold sessions.
SECRET: Final = re.compile(r"session|passw|passphrase|secret|token|credential|cookie|cache|api_?key|private_?key", re.I)
# These columns hold values whose names cannot be checked: encoded calls and results, or the key and name of any object.
_OPAQUE_COLUMNS: Final = {
    "raftlog_scheduledcall": ("body", "failure"),
    "raftlog_idempotencykey": ("result", "digest"),
    "django_admin_log": ("object_id", "object_repr"),
}
# The parts of PostgreSQL's message that quote a row or a statement. They also survive in `raise Invalid(str(error))`.
_DETAIL: Final = re.compile(r"(DETAIL|CONTEXT|QUERY):  |LINE \d+: ")
_DATABASE_MODULES: Final = ("django.db.utils.", "psycopg.", "psycopg2.", "sqlite3.")
_POSITION: Final = re.compile(r"(column|key) \d+")  # the name of a value whose column is not known
_PLACEHOLDER: Final = re.compile(r"hidden [0-9a-f]{8}")
_JSON_KEY: Final = re.compile(r'"([^"]*)"\s*:')
_LITERAL: Final = re.compile(r"'(?:[^']|'')*'")


def hide(value: Any) -> Any:
    """Return a placeholder for a secret. Equal secrets get the same one on all nodes, so differences still show."""
    if value is None or (isinstance(value, str) and value in (NOT_STORED, ENCRYPTED)):
        return value
    digest = blake2b(repr(value).encode(), key=current_settings().secret_keys[0][:64], digest_size=4)
    return f"hidden {digest.hexdigest()}"


def is_hidden(value: Any) -> bool:
    """Whether a value is a placeholder of hide()."""
    return isinstance(value, str) and _PLACEHOLDER.fullmatch(value) is not None


def without_secrets(table: str, values: Mapping[str, Any], former: Collection[str] = ()) -> dict[str, Any]:
    """Redact `values`, which are a row's columns or a command's arguments.

    `former` has the columns that may have been renamed since, possibly to the name of a secret.
    """
    return {
        name: hide(value) if _is_secret(table, name, is_former=name in former) else _without_secret_fields(value)
        for name, value in values.items()
    }


def _without_secret_fields(value: Any) -> Any:
    """Redact the dicts inside a value, as which dataclasses are displayed too."""
    if isinstance(value, str) and value.lstrip().startswith(("{", "[")):
        value = _without_secret_json(value)
    if isinstance(value, str):
        return _without_detail(value)
    if isinstance(value, dict):
        return {
            key: hide(item) if SECRET.search(str(key)) else _without_secret_fields(item) for key, item in value.items()
        }
    return type(value)(map(_without_secret_fields, value)) if type(value) in (list, tuple) else value


def _without_secret_json(text: str) -> Any:
    """The value of a JSONField is stored as text."""
    if not any(SECRET.search(key) for key in _JSON_KEY.findall(text)):
        return text
    try:
        return json.dumps(_without_secret_fields(json.loads(text)), ensure_ascii=False)
    except ValueError, RecursionError:
        return hide(text)


def without_secret_literals(sql: str) -> str:
    """Redact the string literals of a statement that mentions a secret name."""
    has_secrets = SECRET.search(sql) or any(table in sql for table in _OPAQUE_COLUMNS)
    return _LITERAL.sub("'hidden'", sql) if has_secrets else sql


def failure_without_secrets(
    command: str, arguments: Mapping[str, Any], exception: str, message: str, traceback: str
) -> tuple[str, str]:
    """Return the message and traceback of a call without what the database has quoted, and without secret arguments."""
    public = database_message(exception, message) if exception.startswith(_DATABASE_MODULES) else message
    public = _without_detail(public)
    if public != message:
        # Only the end of a long traceback is stored. If the start of the message is lost, all of it is the message.
        frames, found, _rest = traceback.partition(message)
        traceback = f"{frames}{public}\n" if found else ""
    else:
        traceback = _without_detail(traceback)  # of a note, or of a member of an exception group
    secrets = set(_strings_in(arguments)) - set(_strings_in(without_secrets(command, arguments)))
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= MIN_QUOTED:
            for quoted in (secret, repr(secret)[1:-1]):
                public, traceback = public.replace(quoted, hide(secret)), traceback.replace(quoted, hide(secret))
    return public, traceback


def database_message(exception: str, message: str) -> str:
    """Return the first line of a database error. In a DataError, it also has the rejected value in quotes."""
    line = error_without_values(message)
    before, quote, _value = line.partition('"')
    return before + OMITTED if quote and exception.endswith("DataError") else line


def _without_detail(text: str) -> str:
    found = _DETAIL.search(text)
    return text[: found.end()] + hide(text[found.end() :]) if found else text


def _strings_in(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _strings_in(item)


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
    """Whether the values of this column, or of this argument of a command, are hidden."""
    without_schema = table.rpartition(".")[2]
    command = registry.get(table)
    listed = command.arguments.sensitive if command else _OPAQUE_COLUMNS.get(without_schema, ())
    return bool(SECRET.search(f"{table}.{name}")) or is_secret_name(name) or name in listed
