"""Encodes the feed's values as JSON for browsers. consumers.py describes the messages."""

import json
from collections.abc import Mapping
from datetime import datetime
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

from django.db.models import Model

from raftlog.contrib.feed.reader import Change, ChangedRow, FeedProgress, FeedReset

MAX_SAFE_INTEGER: Final = 2**53 - 1  # JavaScript rounds a larger number

type Value = Change | FeedReset | FeedProgress


class Message:
    """One value of the feed, which browsers share so that each row is encoded once. Not thread-safe.

    Attributes:
        tables: The tables that have changed. A reset has none.
    """

    def __init__(self, value: Value) -> None:
        self.value = value
        rows = value.rows if isinstance(value, Change) else ()
        # Runs of consecutive rows of one table. A browser gets all of a run or none of it.
        self._runs = [(table, list(run)) for table, run in groupby(rows, attrgetter("table"))]
        self.tables = tuple(dict.fromkeys(table for table, _ in self._runs))
        self._encoded_runs: dict[tuple[int, type[Model]], str] = {}
        self._texts: dict[tuple[type[Model] | None, ...], str] = {}

    def concerns(self, models: Mapping[str, type[Model]]) -> bool:
        """Return whether to send this message to a browser that follows `models`, which are keyed by table name."""
        return not isinstance(self.value, Change) or not models.keys().isdisjoint(self.tables)

    def text_for(self, models: Mapping[str, type[Model]]) -> str:
        """Return the message with only the rows of these models."""
        # The text depends on nothing else. A table can have several models, such as proxies, each with its own label.
        visible = tuple(map(models.get, self.tables))
        if visible not in self._texts:
            self._texts[visible] = self._encode(models)
        return self._texts[visible]

    def _encode(self, models: Mapping[str, type[Model]]) -> str:
        if not isinstance(self.value, Change):
            return json.dumps({"type": "reset", "index": self.value.index})
        parts = []
        for position, (table, rows) in enumerate(self._runs):
            if model := models.get(table):
                if (position, model) not in self._encoded_runs:
                    self._encoded_runs[position, model] = _encode_rows(rows, model)
                parts.append(self._encoded_runs[position, model])
        return f'{{"type": "change", "index": {self.value.index}, "rows": [{", ".join(parts)}]}}'


def _encode_rows(rows: list[ChangedRow], model: type[Model]) -> str:
    """Return the items of a JSON array, without its brackets."""
    label = model._meta.label_lower
    items = [
        {"model": label, "operation": row.operation, "pk": _for_browser(row.pk), "columns": row.columns} for row in rows
    ]
    return json.dumps(items)[1:-1]


def _for_browser(key: Any) -> Any:
    """Return a key of any field as a JSON value from which a browser gets all of it."""
    if isinstance(key, tuple):
        return [_for_browser(value) for value in key]
    if isinstance(key, bytes):
        return key.hex()
    if isinstance(key, datetime):
        return key.isoformat()
    if key is None or (isinstance(key, int | float) and abs(key) <= MAX_SAFE_INTEGER):
        return key
    return str(key)
