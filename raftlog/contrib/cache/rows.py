"""The rows that one `raftlog_cache.write` entry changes: read together, changed in memory, and written together.

All new values share one query. A touched or incremented key costs one more. No change needs the stored bytes.
"""

from __future__ import annotations

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from typing import Any

from django.db import router

from raftlog.contrib.cache.models import Entry, Size

# Answers of "increment" that are no number. They are part of the log, so never change them.
MISSING = "missing"
NO_INTEGER = "no integer"
OVERFLOW = "overflow"

LARGEST = 2**63 - 1
CHUNK = 500  # keys in one query


class Rows:
    """The rows of one location while one entry (`ctx`) is applied. Only the state-machine thread uses it.

    The methods under "Changes" have the names of the changes, and return their answers.
    """

    def __init__(self, location: str, ctx: Any) -> None:
        self._location = location
        self._now = ctx.log_time
        self._index = ctx.index
        using = router.db_for_write(Entry)
        self._entries = Entry.objects.using(using)
        self._sizes = Size.objects.using(using)
        # Key -> its row, as the changes have left it so far. load() reads them without `data`.
        self._rows: dict[str, Entry] = {}
        self._stored: set[str] = set()  # keys that had a row before save(). Changes: load(), clear()
        self._changed: set[str] = set()  # keys to save(), unless deleted since. Changes: _expire(), increment()

    def load(self, keys: set[str]) -> None:
        found = self._entries.defer("data").in_bulk(self._names(keys))
        self._rows = {name[len(self._location) + 1 :]: row for name, row in found.items()}
        self._stored = set(self._rows)

    def _names(self, keys: set[str]) -> list[str]:
        return [f"{self._location}:{key}" for key in sorted(keys)]

    def _live(self, key: str) -> Entry | None:
        row = self._rows.get(key)
        return row if row is not None and (row.expires_at is None or row.expires_at > self._now) else None

    # Changes

    def set(self, key: str, value: int | bytes, ttl: int | None) -> bool:
        number, data = (value, None) if isinstance(value, int) else (None, value)
        self._rows[key] = Entry(name=f"{self._location}:{key}", location=self._location, number=number, data=data)
        self._expire(key, ttl)
        return True

    def add(self, key: str, value: int | bytes, ttl: int | None) -> bool:
        return self._live(key) is None and self.set(key, value, ttl)

    def touch(self, key: str, ttl: int | None) -> bool:
        if self._live(key) is None:
            return False
        self._expire(key, ttl)
        return True

    def _expire(self, key: str, ttl: int | None) -> None:
        if ttl is not None and ttl <= 0:
            del self._rows[key]
        else:
            self._rows[key].expires_at = None if ttl is None else self._now + ttl
            self._changed.add(key)

    def delete(self, key: str) -> bool:
        was_live = self._live(key) is not None
        self._rows.pop(key, None)
        return was_live

    def increment(self, key: str, delta: int) -> int | str:
        """The new number. The time to live stays."""
        row = self._live(key)
        if row is None:
            return MISSING
        if row.number is None:
            return NO_INTEGER
        if abs(row.number + delta) > LARGEST:
            return OVERFLOW
        row.number += delta
        self._changed.add(key)
        return row.number

    def clear(self) -> bool:
        self._entries.filter(location=self._location).delete()
        self._set_size(0)
        self._rows, self._stored = {}, set()
        return True

    # Writing

    def save(self) -> None:
        """Write all changes."""
        new = []
        for key in sorted(self._changed & self._rows.keys()):
            row = self._rows[key]
            row.written = self._index
            if row.get_deferred_fields():
                row.save()  # all columns but `data`
            else:
                new.append(row)
        self._entries.bulk_create(
            new,
            update_conflicts=True,
            unique_fields=["name"],
            update_fields=["number", "data", "expires_at", "written"],
        )
        for names in chunks(self._names(self._stored - self._rows.keys()), CHUNK):
            self._entries.filter(name__in=names).delete()
        if difference := len(self._rows) - len(self._stored):
            self._set_size(self._size() + difference)

    # Culling

    def make_room(self, keys: AbstractSet[str], max_entries: int, cull_frequency: int) -> None:
        """Delete entries if adding `keys` would exceed `max_entries`. Then read the loaded rows again."""
        new = len(keys - self._stored)
        if not new or self._size() + new <= max_entries:
            return
        ours = self._entries.filter(location=self._location)
        ours.filter(expires_at__lte=self._now).delete()
        count = ours.count()
        if count and count + new > max_entries:
            fewer = count // cull_frequency if cull_frequency > 0 else count
            fewer = min(max(fewer, count + new - max_entries, 1), count)
            # Nodes agree about the order of indexes. They may not agree about the order of texts.
            last = ours.order_by("written").values_list("written", flat=True)[fewer - 1]
            ours.filter(written__lte=last).delete()
            count = ours.count()
        self._set_size(count)
        self.load(self._stored)
        if count and len(keys - self._stored) > new:  # rows of some of `keys` are gone, so these are new, too
            self.make_room(keys, max_entries, cull_frequency)

    def _size(self) -> int:
        return self._sizes.filter(pk=self._location).values_list("entries", flat=True).first() or 0

    def _set_size(self, entries: int) -> None:
        row = Size(location=self._location, entries=max(entries, 0))
        self._sizes.bulk_create([row], update_conflicts=True, unique_fields=["location"], update_fields=["entries"])


def chunks(names: list[str], size: int) -> Iterator[list[str]]:
    for start in range(0, len(names), size):
        yield names[start : start + size]
