"""Hides secrets in rows and commands that people see: session keys, password hashes, tokens.

Status, the admin and the node's log show rows to people who may not log in as the users in those rows. A table, column,
command or argument holds a secret if its name says so. Any thread may call the functions.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from django.apps import apps

from raftlog.conf import load_settings

# The cache may hold sessions.
SECRET: Final = re.compile(r"session|passw|passphrase|secret|token|credential|cookie|cache|api_?key|private_?key", re.I)
_POSITION: Final = re.compile(r"(column|key) \d+")  # the name of a value whose column is not known
_LITERAL: Final = re.compile(r"'(?:[^']|'')*'")


def hide(value: Any) -> Any:
    """A text in place of a secret. Equal secrets give equal texts on all nodes, so that differences still show."""
    if value is None:
        return None
    digest = blake2b(repr(value).encode(), key=load_settings().secret_keys[0][:64], digest_size=4)
    return f"hidden {digest.hexdigest()}"


def without_secrets(table: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """`values` of a row by column, or of a command by argument."""
    return {name: hide(value) if _is_secret(table, name) else value for name, value in values.items()}


def without_secret_literals(sql: str) -> str:
    """A statement without its texts in quotes, if it names something secret."""
    return _LITERAL.sub("'hidden'", sql) if SECRET.search(sql) else sql


@cache
def _is_secret(table: str, name: str) -> bool:
    if SECRET.search(f"{table}.{name}"):
        return True
    if not _POSITION.fullmatch(name):
        return False
    # An older shape of the table: any of its columns may be meant.
    models = [model for model in apps.get_models(include_auto_created=True) if model._meta.db_table == table]
    return not models or any(SECRET.search(field.column or "") for field in models[0]._meta.concrete_fields)
