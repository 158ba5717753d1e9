"""The change feed: `changes()` iterates over the rows that log entries have changed in this host's database.

Any process on the host can read the feed, starting from any index. A reader holds nothing open between reads, so a slow
one delays nobody else. A change is always visible in the database by the time the reader receives the change.
"""

import asyncio
import itertools
import logging
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import connections, models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import Error as DjangoDatabaseError

from raftlog.apply.metadata.changes import NAMES, TABLE, Group, Stretch, read_feed
from raftlog.apply.metadata.table_names import models_by_table, names_in_feed
from raftlog.apply.transactions.table_schema import values_at
from raftlog.client.node_log import log_for
from raftlog.client.propose import current_session
from raftlog.client.session import is_own_session
from raftlog.client.waits import reporter
from raftlog.conf import Settings, current_settings
from raftlog.contrib.feed.keys import as_python
from raftlog.exceptions import InsideTransaction
from raftlog.exceptions.apply import ChangeFeedOff
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.utils import clock, staleness
from raftlog.utils.durations import in_seconds
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.feed")

CHUNK: Final = 256  # rows read from the feed table at a time
FEED_TIMEOUT: Final = 10.0  # seconds that the feed may be missing before ChangeFeedOff is raised
RETRY: Final = 0.2  # seconds between attempts to read an unavailable database
# The polling interval in seconds. The interval grows from the first value to the second while nothing changes.
SHORTEST_PAUSE, LONGEST_PAUSE = 0.01, 0.1
# A position this far ahead is of a cluster that began later, and not of a host that has applied more.
MAX_LAG: Final = 1_000_000
_NEWEST: Final = 2**62  # an index beyond every entry, used to find the end of the feed


@dataclass(frozen=True, slots=True)
class ChangedRow:
    """A change to one row, or to a whole table if `key` is empty.

    Attributes:
        table: The name of the database table.
        operation: `"insert"`, `"update"` or `"delete"` for a single row. `"table"` if the rows are not listed, because
            the entry changed too many or the table lacks its model's primary key. `"schema"` if the table was created,
            altered, dropped or renamed; a rename is reported under both names.
        key: The primary key values, converted by the model's fields, or as stored if there is no model.
        columns: The names of the columns that an update changed.
    """

    table: str
    operation: str
    key: tuple[Any, ...] = ()
    columns: tuple[str, ...] = ()

    @property
    def pk(self) -> Any:
        """The primary key as the ORM expects it: a single value, a tuple for a composite key, or None."""
        return None if not self.key else self.key[0] if len(self.key) == 1 else self.key

    @property
    def model(self) -> type[models.Model] | None:
        """The table's model, or None if the project has none."""
        return models_by_table().get(self.table)


@dataclass(frozen=True, slots=True)
class Change:
    """The changes made by one transaction, or by one call of a command.

    Attributes:
        index: Save this index after processing all rows, and pass it as `since` to resume. The value is `entry_index`,
            or one less if the changes of another call in the same entry follow.
        rows: The changed rows of the requested tables, in the order in which they changed.
        command: The name of the command, or `""` for a transaction.
        from_here: Whether this process made the change. This does not mean that the process has sent `post_save`, which
            `update()` and raw SQL do not. A command's changes are made by the leader's command worker, and not by the
            command's caller.
        entry_index: The index of the entry, which calls that have committed together share. After a restore, a
            recovery or an adoption, the feed's indexes are far higher than the log's.
    """

    index: int
    rows: tuple[ChangedRow, ...]
    command: str = ""
    from_here: bool = False
    entry_index: int = 0


@dataclass(frozen=True, slots=True)
class FeedReset:
    """Changes up to `index` were missed. Rebuild anything derived from the feed from the current rows.

    This happens if the feed had already discarded them, or after a snapshot, a restore, a recovery or an adoption.
    The feed continues after `index`.
    """

    index: int


@dataclass(frozen=True, slots=True)
class FeedProgress:
    """Nothing has changed on any host for a while, as a fresh read has confirmed.

    All changes up to `index` have been delivered, so you can save that index.
    """

    index: int


Value = Change | FeedReset | FeedProgress


def require_feed(settings: Settings) -> None:
    """Raise ChangeFeedOff if these settings disable the feed."""
    if not settings.change_feed_entries:
        raise ChangeFeedOff(
            'the change feed is disabled because RAFTLOG["CHANGE_FEED_ENTRIES"] is 0. Remove or raise that setting'
        )


class ChangeFeed(Iterator[Value], AsyncIterator[Value]):
    """The iterator that changes() returns. Use it from one thread or task at a time.

    All changes up to `index` have been returned. `index` is None if the feed starts now and has not been read yet.
    """

    def __init__(
        self, since: int | None, tables: frozenset[str], timeout: float | None, progress: float | None
    ) -> None:
        self.settings = current_settings()
        require_feed(self.settings)
        self.index = since
        self.is_stopped = False  # any thread may set this, to end the iteration at its next wait
        self._tables = tables
        self._timeout = float("inf") if timeout is None else timeout
        self._progress = progress
        # The cluster that was read last, or "" if unknown. If the ID changes, indexes start over.
        self._cluster_id = ""
        # Values read but not yet returned. An int is an index up to which no other requested table changed.
        self._unread: deque[Value | int] = deque()
        self._handed_out_at = clock.monotonic()  # when _take() last returned a value, or the feed was created
        # Whether a fresh read has succeeded since the last value, so that reaching the feed's end proves FeedProgress.
        self._is_confirmed = False
        self._pause = SHORTEST_PAUSE  # _next_pause() lengthens the pause and _take() resets it
        # When iteration ends if nothing changes, or None until the next wait sets this time.
        self._ends_at: float | None = None
        # Why the last read failed, or "" if it succeeded.
        self._read_error = ""
        self._unreadable_since = 0.0  # while there is a _read_error
        # When the feed was first found missing, or None if the feed exists.
        self._without_feed_since: float | None = None

    # Iterating

    def __next__(self) -> Value:
        while (value := self._take()) is None:
            if not self._read():
                clock.sleep(self._next_pause(StopIteration))
                if self._needs_confirmation():
                    self._confirm()
        return value

    async def __anext__(self) -> Value:
        while (value := self._take()) is None:
            if not await sync_to_async(self._read)():
                await asyncio.sleep(self._next_pause(StopAsyncIteration))
                if self._needs_confirmation():
                    # During an outage, this would block the thread that all synchronous code shares.
                    await asyncio.to_thread(self._confirm)
        return value

    def _needs_confirmation(self) -> bool:
        """Return whether a FeedProgress is due, and lacks its fresh read."""
        if self._progress is None or self._is_confirmed:
            return False
        return clock.monotonic() >= self._handed_out_at + self._progress

    def _confirm(self) -> None:
        """Wait until this host has every earlier commit (rule: fresh reads). Raises ReadNotConfirmed."""
        if self._read_error and clock.monotonic() - self._unreadable_since > self.settings.proposal_timeout:
            raise ReadNotConfirmed(
                f"the change feed cannot be read, so changes may be missing ({self._read_error}). "
                "See `manage.py raft status`"
            )
        log_for(self.settings.database).read_index()
        self._is_confirmed = True

    def _next_pause(self, end: type[Exception]) -> float:
        """Return the seconds until the next read, or raise `end` if the timeout has expired."""
        now = clock.monotonic()
        if self._ends_at is None:
            self._ends_at = now + self._timeout
        left = self._ends_at - now
        if left <= 0 or self.is_stopped:
            self._ends_at = None
            raise end
        if self._read_error or self.index is None:
            return min(left, RETRY)
        if self._progress is not None:
            left = min(left, max(self._handed_out_at + self._progress - now, 0.01))
        self._pause = min(self._pause * 1.3, LONGEST_PAUSE)
        return min(left, self._pause)

    def _take(self) -> Value | None:
        """Return the next value that is available without reading the database, or None."""
        while self._unread:
            value = self._unread.popleft()
            if isinstance(value, int):
                self.index = max(self.index or 0, value)
                continue
            self.index, self._handed_out_at, self._is_confirmed = value.index, clock.monotonic(), False
            if not isinstance(value, FeedProgress):
                self._pause, self._ends_at = SHORTEST_PAUSE, None
            return value
        return None

    # Reading

    @property
    def has_read_error(self) -> bool:
        """Whether the last read failed, in which case there may be more changes than were returned."""
        return bool(self._read_error)

    def begin(self) -> None:
        """Start at the newest entry unless there is a starting index. Does nothing if the database is unreadable."""
        if self.index is None:
            self._read()

    def _read(self) -> bool:
        """Read past `index` and return whether there was anything new. Raises InsideTransaction, ChangeFeedOff."""
        connection = connections[self.settings.database]
        if connection.in_atomic_block:
            raise InsideTransaction(
                "the change feed cannot be read inside a transaction, which would not see new changes. "
                "Read it outside atomic()"
            )
        _tell_node()
        try:
            with staleness.local_reads():  # the feed follows this host's database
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
        """Raise ChangeFeedOff, after a grace period: a new or freshly restored database briefly has no feed."""
        if not applied_index:
            return
        now = clock.monotonic()
        self._without_feed_since = self._without_feed_since or now
        text = (
            f"DATABASES[{self.settings.database!r}] has no change feed: its node runs with "
            'RAFTLOG["CHANGE_FEED_ENTRIES"] = 0, or was not restarted after an upgrade. '
            "Check the settings and restart the node"
        )
        if self._timeout == 0 or now - self._without_feed_since > FEED_TIMEOUT:
            raise ChangeFeedOff(text)
        self._note_read_error(text)

    def _note_read_error(self, text: str) -> None:
        if not self._read_error:
            self._unreadable_since = clock.monotonic()
            logger.warning(
                "the change feed cannot be read, retrying: %s",
                text,
                extra=log_fields("database_unusable", reason=text),
            )
        self._read_error = text
        self._is_confirmed = False  # it would be outdated by the time that the database is back

    def _queue(self, stretch: Stretch, began_after: int) -> bool:
        """Queue what was read. Return whether there is a value to deliver or more to read immediately."""
        before, self._cluster_id = self._cluster_id, stretch.cluster_id or self._cluster_id
        if self.index is None:
            self.index = stretch.applied_index
            return False
        if not began_after <= self.index <= stretch.applied_index + MAX_LAG or before not in ("", self._cluster_id):
            self._unread.append(FeedReset(stretch.applied_index))
            return True
        connection = connections[self.settings.database]
        found = [(each, rows) for each in stretch.entries if (rows := rows_of(each.groups, self._tables, connection))]
        for (entry, rows), following in itertools.zip_longest(found, found[1:]):
            # A reader that resumes after the entry would miss the entry's later calls.
            resume_after = entry.index - (following is not None and following[0].index == entry.index)
            self._unread.append(Change(resume_after, rows, entry.command, is_own_session(entry.session), entry.index))
        if self._unread:
            self._unread.append(stretch.upto)
            return True
        self.index = max(self.index, stretch.upto)
        if stretch.upto < stretch.applied_index:
            return True
        if self._is_confirmed:
            self._unread.append(FeedProgress(self.index))
        return self._is_confirmed


def changes(
    since: int | None = None,
    *,
    tables: Iterable[str] = (),
    models: Iterable[type[models.Model]] = (),
    timeout: float | timedelta | None = None,
    progress: float | timedelta | None = None,
) -> ChangeFeed:
    """Iterate over the changes to this host's database, in log order.

    ```python
    for change in changes(since=saved):
        ...
        save(change.index)
    ```

    If you save the index of each value after processing that value and resume from there, you never miss a change, and
    you see one twice only if the index of the change's entry was not saved. The feed is read through the calling
    thread's connection.

    Args:
        since: The index to start after. Pass 0 to start as early as possible, or None to start now (in asynchronous
            code, when the iterator is first awaited).
        tables: Report only these tables and the tables of `models`. By default, all tables are reported.
        models: Report only these models, including their parents' tables, and `tables`.
        timeout: Stop after this many seconds without a change. 0 stops at the end of the feed, and None never stops.
        progress: Yield a `FeedProgress` after this many seconds without a change. Each one waits for a fresh read,
            whatever `MAX_STALENESS` allows.

    Returns:
        An iterator for `for` or `async for`. The iterator yields a `Change` per transaction or call, and a `FeedReset`
        if changes were missed.

    Raises:
        PermanentError: The change feed is disabled on this host.
        InsideTransaction: The feed was read inside `atomic()`.
        ReadNotConfirmed: A `FeedProgress` is due, but for `PROPOSAL_TIMEOUT` no leader has confirmed that this host
            is up to date, or its database has been unreadable. You can continue with the same iterator.
    """
    of_models = (name for model in models for each in (model, *model._meta.all_parents) for name in names_in_feed(each))
    feed = ChangeFeed(since, frozenset(tables).union(of_models), in_seconds(timeout), in_seconds(progress))
    if since is None and not _is_async():
        feed.begin()
    return feed


def _tell_node() -> None:
    """Tell the node, without blocking, that this process is reading the feed.

    A node collects entries into batches unless it knows that a process waits for them.
    """
    with suppress(NodeUnavailable):
        current_session()  # the reporter learns from the session's proposer how to reach the node
    reporter.note_feed_read()


def _is_async() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def rows_of(groups: Iterable[Group], tables: frozenset[str], connection: BaseDatabaseWrapper) -> tuple[ChangedRow, ...]:
    """Return the changed rows of `tables`, or of all tables if it is empty."""
    wanted = (group for group in groups if not tables or group.table in tables)
    return tuple(row for group in wanted for row in _rows_of_group(group, connection))


def _rows_of_group(group: Group, connection: BaseDatabaseWrapper) -> list[ChangedRow]:
    table, operation, keys = group.table, NAMES[group.operation], group.keys
    if not keys:
        return [ChangedRow(table, operation)]
    if (model := models_by_table().get(table)) is not None:
        fields = model._meta.pk_fields
        if (positions := _positions_in_key(fields, group)) is None:  # the ORM could not look the rows up
            return [ChangedRow(table, NAMES[TABLE])]
        keys = [tuple(map(as_python, fields, key, itertools.repeat(connection))) for key in values_at(positions, keys)]
    return [ChangedRow(table, operation, tuple(key), tuple(group.columns)) for key in keys]


def _positions_in_key(fields: Sequence[models.Field[Any, Any]], group: Group) -> list[int] | None:
    """Return where the table's key has each field of the model's, or None if the two keys have different columns."""
    wanted = [str(field.column).lower() for field in fields]
    stored = [name.lower() for name in group.key_columns] or wanted
    if sorted(stored) != sorted(wanted) or len(group.keys[0]) != len(wanted):
        return None
    return [stored.index(name) for name in wanted]
