"""`changes()` iterates over the rows that entries of the log have changed in this host's database: the change feed.

Any process of the host can read it, from an index on. A reader has nothing open between two reads, so a slow reader
delays no other process. Every change is already in the database that the reader sees.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core.exceptions import ValidationError
from django.db import connections, models
from django.db.utils import Error as DjangoDatabaseError

from raftlog.client.session import is_own_session
from raftlog.client.this_process import current_node
from raftlog.conf import load_settings
from raftlog.exceptions import ChangeFeedOff, InsideTransaction
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.state_machine.metadata.changes import NAMES, Group, Stretch, read_feed

logger = logging.getLogger("raftlog.feed")

CHUNK: Final = 256  # rows of the feed's table that are read at once
PATIENCE: Final = 10.0  # seconds for which a database may lack a feed before ChangeFeedOff is raised
RETRY: Final = 0.2  # seconds until an unavailable database is read again
# Seconds between two reads while nothing changes. The pause grows from the first to the second.
SHORTEST_PAUSE, LONGEST_PAUSE = 0.01, 0.1
_NEWEST: Final = 2**62  # an index after every entry: to read only where the feed ends


@dataclass(frozen=True, slots=True)
class ChangedRow:
    """The change of one row, or of a table if `key` is empty.

    Attributes:
        operation: "insert", "update" or "delete". "table": rows changed that are not named, because one entry changed
            too many or the table has no primary key. "schema": the table was made, altered, dropped or renamed (then
            there is one for each of its two names).
        key: the values of the primary key, as the model's fields convert them. Without a model: as stored.
        columns: the names of the columns that an update changed.
    """

    table: str
    operation: str
    key: tuple[Any, ...] = ()
    columns: tuple[str, ...] = ()

    @property
    def pk(self) -> Any:
        """The primary key as the ORM wants it: one value, or the tuple of a composite key. None without a key."""
        return None if not self.key else self.key[0] if len(self.key) == 1 else self.key

    @property
    def model(self) -> type[models.Model] | None:
        """The model of the table; None if this project has none."""
        return models_by_table().get(self.table)


@dataclass(frozen=True, slots=True)
class Change:
    """The changes of one entry of the log. Save `index` after you have dealt with all its rows, and go on from there.

    Attributes:
        rows: in the order in which they changed. Only rows of the tables that were asked for.
        command: the name of the command that was run; "" for a transaction.
        from_here: this process has made the change, so it has sent Django's own signals. In the node's process that
            includes all commands.
    """

    index: int
    rows: tuple[ChangedRow, ...]
    command: str = ""
    from_here: bool = False


@dataclass(frozen=True, slots=True)
class Reset:
    """Changes before `index` were missed. Rebuild everything that was made from changes, from the rows as they are now.

    The feed no longer had them, or a snapshot was installed. The feed goes on after `index`.
    """

    index: int


@dataclass(frozen=True, slots=True)
class Progress:
    """Nothing has changed for a while. All changes up to `index` were handed out, so `index` may be saved."""

    index: int


Value = Change | Reset | Progress


class ChangeFeed(Iterator[Value], AsyncIterator[Value]):
    """See changes(). For one thread, or one task, at a time.

    `index`: all changes up to it have been returned. None: it begins now, and has not read the database yet.
    """

    def __init__(
        self, since: int | None, tables: frozenset[str], timeout: float | None, progress: float | None
    ) -> None:
        self.settings = load_settings()
        if not self.settings.change_feed_entries:
            raise ChangeFeedOff(
                'the change feed is switched off: RAFTLOG["CHANGE_FEED_ENTRIES"] is 0. Leave it out, or set it above 0'
            )
        self.index = since
        self._tables = tables
        self._timeout = float("inf") if timeout is None else timeout
        self._progress = progress
        # The cluster whose log was read last. "": not known yet. Another id means that indexes begin anew.
        self._cluster_id = ""
        # Values that were read, but not returned yet. An int is an index up to which no more wanted tables changed.
        self._unread: deque[Value | int] = deque()
        self._handed_out_at = clock.monotonic()  # when _take() last returned a value, or the feed was made
        # Whether a read was tried since the last value. Without this, one Progress after another could stop all reads.
        self._has_read = False
        self._pause = SHORTEST_PAUSE  # _next_pause() lengthens it, and _take() sets it back
        # When the iteration ends if nothing changes. None: the next wait sets it.
        self._ends_at: float | None = None
        # Why the last attempt to read the feed failed. "": it succeeded.
        self._read_error = ""
        # Since when the database has had no feed. None: it has one.
        self._without_feed_since: float | None = None

    # Iterating

    def __next__(self) -> Value:
        while (value := self._take()) is None:
            if not self._read():
                clock.sleep(self._next_pause(StopIteration))
        return value

    async def __anext__(self) -> Value:
        while (value := self._take()) is None:
            if not await sync_to_async(self._read)():
                await asyncio.sleep(self._next_pause(StopAsyncIteration))
        return value

    def _next_pause(self, end: type[Exception]) -> float:
        """Seconds until the next read. Raises `end` if the time is over."""
        now = clock.monotonic()
        if self._ends_at is None:
            self._ends_at = now + self._timeout
        left = self._ends_at - now
        if left <= 0:
            self._ends_at = None
            raise end
        if self._read_error or self.index is None:
            return min(left, RETRY)
        if self._progress is not None:
            left = min(left, max(self._handed_out_at + self._progress - now, 0.01))
        self._pause = min(self._pause * 1.3, LONGEST_PAUSE)
        return min(left, self._pause)

    def _take(self) -> Value | None:
        """The next value, without reading the database. None: there is none."""
        while self._unread:
            value = self._unread.popleft()
            if isinstance(value, int):
                self.index = max(self.index or 0, value)
                continue
            self.index, self._handed_out_at, self._ends_at = value.index, clock.monotonic(), None
            self._pause, self._has_read = SHORTEST_PAUSE, False
            return value
        if not self._has_read:
            return None
        now = clock.monotonic()
        if self._progress is not None and self.index is not None and now >= self._handed_out_at + self._progress:
            self._handed_out_at, self._has_read = now, False
            return Progress(self.index)
        return None

    # Reading

    @property
    def has_read_error(self) -> bool:
        """Whether the last attempt to read the feed failed. There may then be more changes than were returned."""
        return bool(self._read_error)

    def begin(self) -> None:
        """Without an index to begin after, begin at the newest entry. Does nothing if the database cannot be read."""
        if self.index is None:
            self._read()

    def _read(self) -> bool:
        """Read what follows `index`. False: there was nothing new. Raises InsideTransaction, ChangeFeedOff."""
        connection = connections[self.settings.database]
        if connection.in_atomic_block:
            raise InsideTransaction(
                "the change feed cannot be read inside a transaction, which sees the database as it was: "
                "leave atomic() first"
            )
        self._has_read = True
        try:
            stretch = read_feed(connection, _NEWEST if self.index is None else self.index, CHUNK)
        except DjangoDatabaseError as error:
            connection.close()
            self._note_read_error(f"{type(error).__name__}: {error}")
            return False
        if stretch.began_after is None:
            self._note_missing_feed(stretch.applied_index)
            return False
        self._without_feed_since = None
        self._read_error = ""
        return self._queue(stretch, stretch.began_after)

    def _note_missing_feed(self, applied_index: int) -> None:
        """A new database has no feed for a moment, nor has one from a snapshot. After that, raises ChangeFeedOff."""
        if not applied_index:
            return
        now = clock.monotonic()
        self._without_feed_since = self._without_feed_since or now
        text = (
            f"DATABASES[{self.settings.database!r}] has no change feed: its node runs with "
            'RAFTLOG["CHANGE_FEED_ENTRIES"] = 0, or an ENGINE of Django\'s own, or was not started since the update. '
            "Mend that, and start the node again"
        )
        if self._timeout == 0 or now - self._without_feed_since > PATIENCE:
            raise ChangeFeedOff(text)
        self._note_read_error(text)

    def _note_read_error(self, text: str) -> None:
        if not self._read_error:
            logger.warning(
                "the change feed cannot be read, and will be tried again: %s",
                text,
                extra=log_fields("database_unusable", reason=text),
            )
        self._read_error = text

    def _queue(self, stretch: Stretch, began_after: int) -> bool:
        """Queue what was read. Returns whether there is a value to return, or more to read at once."""
        before, self._cluster_id = self._cluster_id, stretch.cluster_id or self._cluster_id
        if self.index is None:
            self.index = stretch.applied_index
            return False
        if self.index < began_after or before not in ("", self._cluster_id):
            self._unread.append(Reset(stretch.applied_index))
            return True
        for entry in stretch.entries:
            if rows := rows_of(entry.groups, self._tables):
                is_local = current_node() is not None if entry.command else is_own_session(entry.session)
                self._unread.append(Change(entry.index, rows, entry.command, is_local))
        if not self._unread:
            self.index = max(self.index, stretch.upto)
            return stretch.upto < stretch.applied_index
        self._unread.append(stretch.upto)
        return True


def changes(
    since: int | None = None,
    *,
    tables: Iterable[str] = (),
    models: Iterable[type[models.Model]] = (),
    timeout: float | None = None,
    progress: float | None = None,
) -> ChangeFeed:
    """The changes of this host's database from now on, or after an index, in the order of the log.

        for change in raftlog.changes(since=saved):
            ...
            save(change.index)

    Yields a Change for each entry. Save the index of the last one that you have dealt with, and begin after it next
    time: then you miss no change, and get one twice only if its index was not saved. Yields a Reset if changes after
    `since` were missed.

    The object is an asynchronous iterator, too. It reads on its own thread's connection, between transactions.

    Args:
        since: the index after which to begin. 0: as early as possible. None: now; in asynchronous code, when it is
            first awaited.
        tables, models: only changes of these. A model includes its parents' tables.
        timeout: seconds without a change after which the iteration ends. 0: when there is no more. None: never.
        progress: seconds without a change after which a Progress is yielded, with the index reached.

    Raises:
        ChangeFeedOff: this host keeps no feed.
        InsideTransaction: it is read inside atomic().
    """
    of_models = (each._meta.db_table for model in models for each in (model, *model._meta.all_parents))
    feed = ChangeFeed(since, frozenset(tables).union(of_models), timeout, progress)
    if since is None and not _is_async():
        feed.begin()
    return feed


achanges = changes  # asynchronous code looks for this name


def _is_async() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


@functools.cache
def models_by_table() -> dict[str, type[models.Model]]:
    """The model of each table. Call this only once the apps are ready."""
    found = apps.get_models(include_auto_created=True)
    return {model._meta.db_table: model for model in found if not model._meta.proxy}


def rows_of(groups: Iterable[Group], tables: frozenset[str]) -> tuple[ChangedRow, ...]:
    """The rows of the wanted tables; of all, if `tables` is empty."""
    rows: list[ChangedRow] = []
    for group in groups:
        if tables and group.table not in tables:
            continue
        operation, columns = NAMES[group.operation], tuple(group.columns)
        if not group.keys:
            rows.append(ChangedRow(group.table, operation))
        rows += [ChangedRow(group.table, operation, _as_python(group.table, key), columns) for key in group.keys]
    return tuple(rows)


def _as_python(table: str, key: Sequence[Any]) -> tuple[Any, ...]:
    model = models_by_table().get(table)
    fields = [] if model is None else model._meta.pk_fields
    if len(fields) != len(key):
        return tuple(key)
    return tuple(_value(field, stored) for field, stored in zip(fields, key, strict=True))


def _value(field: models.Field[Any, Any], stored: Any) -> Any:
    try:
        return field.to_python(stored)
    except (ValidationError, ValueError, TypeError):  # the stored value does not fit the model's field
        return stored
