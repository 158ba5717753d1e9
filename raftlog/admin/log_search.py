"""The search of the "Log" page. It finds whatever the Log shows of an entry, and the stored values behind that.

It sees only what the viewer may see (log_reader.py). A number matches only as a whole, because a search for order 12
would otherwise find every entry that was written at noon.
"""

import datetime
import re
import uuid
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

from django.utils import timezone
from django.utils.text import smart_split, unescape_string_literal

from raftlog.admin.log_sentences import (
    MAX_CHANGES,
    VERBS,
    changes_sentence,
    object_name,
    user_names,
    users_of,
    without_bookkeeping,
    worded,
)
from raftlog.admin.log_values import FieldDisplay, readable, without_icon
from raftlog.admin.row_access import RowAccess
from raftlog.commands.values.secret_values import scalars_in

_STORED_PARTS: Final = ("command", "actor", "arguments", "idempotency_key", "result", "exception", "message", "tables")
_NUMBER: Final = re.compile(r"\d+([.,]\d+)*")
_TYPES_WITH_NUMBERS: Final = (str, Decimal, int, float)
_CUT_OFF: Final = "…"  # ends a text of which the Log shows only the beginning


class LogSearch:
    """The words that one request is looking for."""

    def __init__(self, query: str, access: RowAccess) -> None:
        self.words = {term.removesuffix(_CUT_OFF): _pattern(term) for term in _terms(query.lower())}
        self._access = access
        self._display = FieldDisplay(access)
        self._user_names: dict[str, str] = {}

    def matches(self, item: dict[str, Any]) -> bool:
        missing = [word for word in self.words if not self._is_stored(word, item)]
        if not missing:
            return True
        shown = "\n".join(self._shown_texts(item)).lower()
        return all(self.words[word].search(shown) for word in missing)

    def _is_stored(self, word: str, item: dict[str, Any]) -> bool:
        """Return whether a stored value has the word. Any part of a text counts, unless the word is a number."""
        values = _stored_values(item)
        if _NUMBER.fullmatch(word):
            return any(self.words[word].search(str(value)) for value in values if type(value) in _TYPES_WITH_NUMBERS)
        return any(_has_word(value, word) for value in values)

    def _shown_texts(self, item: dict[str, Any]) -> Iterator[str]:
        """Yield the texts of the item's row in the list, and the values that only its own page has."""
        if unknown := set(users_of([item])) - self._user_names.keys():
            self._user_names |= user_names(self._access, unknown)
        entry = worded(item, self._user_names)
        yield from (entry[part] for part in ("call_text", "ending", "sentence", "user_name", "outcome_name", "reason"))
        yield changes_sentence(without_bookkeeping(item).get("changes", ()))
        yield f"{item['index']} {item['index']:,}"
        yield "scheduled" if entry["scheduled"] else ""
        yield _time_text(entry["time"])
        yield item.get("traceback") or ""
        yield from (repr(readable(item[part])) for part in ("arguments", "result") if item.get(part) is not None)

        changes = [each for each in item.get("changes", ()) if each["operation"] in VERBS][:MAX_CHANGES]
        self._display.look_up(changes)
        for change in changes:
            yield object_name(change)
            yield from (f"{name}: {without_icon(text)}" for name, text in self._display.new_values(change))


def _time_text(time: datetime.datetime | None) -> str:
    """Return the time as the list shows it, and without its offset and its seconds."""
    if time is None:
        return "not recorded"
    local = timezone.template_localtime(time)  # type: ignore[attr-defined]
    return f"{local:%Y-%m-%d %H:%M:%S%z %Y-%m-%d %H:%M:%S %Y-%m-%d %H:%M}"


def _terms(query: str) -> Iterator[str]:
    """Split a search as the admin does, where quotes keep a phrase together."""
    for term in smart_split(query):
        is_quoted = len(term) > 1 and term[0] in "\"'" and term[-1] == term[0]
        text = unescape_string_literal(term) if is_quoted else term
        if text.removesuffix(_CUT_OFF):
            yield text


def _pattern(term: str) -> re.Pattern[str]:
    """Return a pattern for the term, which neither begins nor ends inside a number, a date or a time.

    A term that was cut off may end anywhere, and a fraction may have more zeros.
    """
    word = term.removesuffix(_CUT_OFF)
    zeros = "0*" if re.search(r"\d\.\d+$", word) else ""
    start = r"(?<!\d)(?<!\d[.,:+-])" if word[0].isdigit() else ""
    end = rf"{zeros}(?![.,:+-]?\d)" if term[-1].isdigit() else ""
    return re.compile(start + re.escape(word) + end)


def _stored_values(item: dict[str, Any]) -> Iterator[Any]:
    for name in _STORED_PARTS:
        yield from scalars_in(item.get(name))
    for change in item.get("changes", ()):
        yield from scalars_in([change.get("key"), change.get("values"), change.get("sql")])


def _has_word(value: Any, word: str) -> bool:
    if type(value) in (str, Decimal, datetime.date):
        return word in str(value).lower()
    return type(value) in (int, float, uuid.UUID) and word == str(value)
