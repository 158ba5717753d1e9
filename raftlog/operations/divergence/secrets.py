"""Redacts secrets, such as Django session keys, password hashes and tokens, from rows and commands that are displayed.

Permissions decide who sees a row at all (rule: secrets). This is a second precaution, because those who may view users
or sessions must still not be able to log in as them. It goes by the name of the table, column, command, argument or
field, and so cannot be complete. The functions are thread-safe.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from django.apps import apps

from raftlog.conf import load_settings

# The cache may hold sessions.
SECRET: Final = re.compile(r"session|passw|passphrase|secret|token|credential|cookie|cache|api_?key|private_?key", re.I)
# These have encoded arguments and exceptions, whose names cannot be checked.
_ENCODED: Final = frozenset({"raftlog_scheduledcall.body", "raftlog_scheduledcall.failure"})
_POSITION: Final = re.compile(r"(column|key) \d+")  # the name of a value whose column is not known
_PLACEHOLDER: Final = re.compile(r"hidden [0-9a-f]{8}")
_JSON_KEY: Final = re.compile(r'"([^"]*)"\s*:')
_LITERAL: Final = re.compile(r"'(?:[^']|'')*'")


def hide(value: Any) -> Any:
    """Return a placeholder for a secret. Equal secrets get the same one on all nodes, so differences still show."""
    if value is None:
        return None
    digest = blake2b(repr(value).encode(), key=load_settings().secret_keys[0][:64], digest_size=4)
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
        return _without_secret_json(value)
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
    except (ValueError, RecursionError):
        return hide(text)


def without_secret_literals(sql: str) -> str:
    """Redact the string literals of a statement that mentions a secret name."""
    return _LITERAL.sub("'hidden'", sql) if SECRET.search(sql) else sql


@cache
def _is_secret(table: str, name: str, *, is_former: bool) -> bool:
    if SECRET.search(column := f"{table}.{name}") or column in _ENCODED:
        return True
    if not (is_former or _POSITION.fullmatch(name)):
        return False
    # The value comes from an older table schema, so it could belong to any column.
    models = [model for model in apps.get_models(include_auto_created=True) if model._meta.db_table == table]
    return not models or any(SECRET.search(field.column or "") for field in models[0]._meta.concrete_fields)
