"""Reads settings from environment variables: RAFTLOG_NODE_ID overrides RAFTLOG["NODE_ID"], and so on for every key.

This module only converts text to the key's type. load_settings() validates the values, wherever they came from.
Other variables that begin with RAFTLOG_, such as RAFTLOG_FENCING_TOKEN, are ignored unless they look like a misspelled
key.
"""

import difflib
import os
from collections.abc import Callable, Mapping
from typing import Any, Final

from raftlog.utils.redaction import without_credentials

PREFIX: Final = "RAFTLOG_"
_BOOLEANS: Final = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)

Mistake = tuple[str, str, str, str]  # code, key, message and hint

# The variables that ignore_current() found, with their values.
_ignored: set[tuple[str, str]] = set()
_ignores_all = False
_is_replaced = False


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def _pairs(text: str) -> dict[str, str]:
    pairs = [item.split("=", 1) for item in _items(text)]
    found = {name.strip(): value.strip() for name, value in pairs}
    if len(found) < len(pairs):
        raise ValueError("a name is repeated")
    return found


# The beginning of a type annotation -> the function that converts text, and a description of what it accepts.
_FORMATS: Final[dict[str, tuple[Callable[[str], Any], str]]] = {
    "int": (int, "a whole number without a unit"),
    "float": (float, "a number without a unit"),
    "bool": (lambda text: _BOOLEANS[text.lower()], "true or false"),
    "list": (_items, "values separated by commas"),
    "dict": (_pairs, "the form a=value,b=value, with each name once"),
}


def read(types: Mapping[str, str]) -> tuple[dict[str, Any], list[Mistake]]:
    """Return the values by key, and the mistakes. Empty variables are left out (see typos.py).

    `types` maps each key to its type annotation.
    """
    values: dict[str, Any] = {}
    mistakes = []
    for variable, text in _variables():
        if (variable, text) in _ignored:
            continue
        key = variable.removeprefix(PREFIX)
        if key in types:
            convert, accepted = _FORMATS.get(types[key].partition("[")[0], (str, ""))
            try:
                values[key] = convert(text)
            except ValueError, KeyError:
                mistakes.append(("E003", key, f"{variable} is {without_credentials(text)!r}.", f"Use {accepted}."))
        elif close := difflib.get_close_matches(key.upper(), types, n=1, cutoff=0.8):
            message = f"The environment variable {variable} is not a setting."
            mistakes.append(("E002", key, message, f"Did you mean {PREFIX}{close[0]}?"))
    return values, mistakes


def ignore_current() -> None:
    """Ignore the variables that are set now, for the rest of this process. Child processes still inherit them."""
    global _is_replaced
    _is_replaced = True
    _ignored.update(_variables())


def ignore_all() -> None:
    """Ignore all RAFTLOG_ variables in this process. Unlike ignore_current(), this includes those set later."""
    global _ignores_all
    _ignores_all = True


def is_replaced() -> bool:
    """Return whether a test run or a playground has put its own settings in the place of the project's."""
    return _is_replaced or _ignores_all


def _variables() -> list[tuple[str, str]]:
    if _ignores_all:
        return []
    names = sorted(name for name in os.environ if name.startswith(PREFIX))
    return [(name, text) for name in names if (text := os.environ.get(name, "").strip())]
