"""`follow_changes()` starts a thread that reads the change feed and sends a Django signal for each change."""

import itertools
import logging
import threading
from functools import partial
from typing import Final

from django.db import connections
from django.db.models import Model

from raftlog.contrib.feed import signals
from raftlog.contrib.feed.reader import RETRY, Change, ChangeFeed, FeedReset, changes
from raftlog.django_internals.signals import has_any_receiver
from raftlog.exceptions.apply import ChangeFeedOff
from raftlog.signals import send_logged
from raftlog.utils import clock, forks
from raftlog.utils.job_failures import JobFailures

logger = logging.getLogger("raftlog.feed")

# The thread that sends the signals, or None if it has not been started.
_thread: threading.Thread | None = None
_feed: ChangeFeed  # the one that `_thread` reads
_lock = threading.Lock()  # held to change both

THREAD: Final = "raftlog-follower"
failures = JobFailures()  # of that thread. A node shows them in its status


def _forked() -> None:
    global _thread, _lock
    _thread, _lock = None, threading.Lock()


forks.in_child(_forked)


def follow_changes(since: int | None = None) -> None:
    """Start a thread that sends `rows_changed` and `changes_reset` in this process, unless one is running.

    The node's process does this automatically if either signal has receivers. In other processes, call this function
    when they start serving, for example in `asgi.py` or gunicorn's `post_worker_init` hook. `AppConfig.ready()` is too
    early because that method runs in every management command, and so is any point before a fork, which threads do not
    survive.

    Args:
        since: The log index to start after, or None to start now.

    Raises:
        PermanentError: The change feed is disabled on this host.
    """
    global _thread, _feed
    forks.notice()
    if _thread is None or not _thread.is_alive():
        feed = changes(since)  # this reads the database, so the call stays outside the lock
        with _lock:
            if _thread is None or not _thread.is_alive():
                _thread = threading.Thread(target=_follow, args=(feed,), name=THREAD, daemon=True)
                _feed = feed
                _thread.start()


def stop_following() -> None:
    """End the thread of follow_changes(), if there is one. This is for tests."""
    with _lock:
        if (thread := _thread) is None:
            return
        if thread.is_alive():
            _feed.is_stopped = True
    thread.join()


def has_receivers() -> bool:
    """Return whether a signal of the feed has a receiver."""
    return has_any_receiver(signals.rows_changed) or has_any_receiver(signals.changes_reset)


def _follow(feed: ChangeFeed) -> None:
    failures.retry(THREAD, partial(_send_all, feed), partial(_pause, feed))


def _pause(feed: ChangeFeed, seconds: float) -> bool:
    """Wait before a retry. Return False if the feed is stopped."""
    deadline = clock.monotonic() + seconds
    while not feed.is_stopped and clock.monotonic() < deadline:
        clock.sleep(RETRY)
    return not feed.is_stopped


def _send_all(feed: ChangeFeed) -> None:
    try:
        if THREAD in failures and feed.index is not None:
            _send_reset(None, feed.index)  # the error may have cost the receivers a change
        while not feed.is_stopped:
            try:
                _send_values(feed)
                return
            except ChangeFeedOff:
                # The feed has logged this. It can return at any time, for example when a node that was killed while
                # installing a snapshot starts again, and nothing would then start another thread.
                clock.sleep(RETRY)
    finally:
        connections[feed.settings.database].close()


def _send_values(feed: ChangeFeed) -> None:
    if feed.index is None:
        # The feed was unreadable, so the feed begins later than follow_changes() has returned, and may miss changes.
        while feed.index is None:
            if feed.is_stopped:
                return
            clock.sleep(RETRY)
            feed.begin()
        _send_reset(None, feed.index)
    for value in feed:
        if isinstance(value, FeedReset):
            _send_reset(None, value.index)
        elif isinstance(value, Change):
            send_signals(value)
        failures.note_success(THREAD)


def _send_reset(model: type[Model] | None, index: int) -> None:
    send_logged(signals.changes_reset, logger, sender=model, index=index)


def send_signals(change: Change) -> None:
    """Send `rows_changed` once for each run of consecutive rows with the same kind of change.

    Then send `changes_reset` for each model whose rows are not listed, so that a receiver of keys misses no row.
    """
    for (table, operation, columns), group in itertools.groupby(
        change.rows, lambda row: (row.table, row.operation, row.columns)
    ):
        rows = list(group)
        send_logged(
            signals.rows_changed,
            logger,
            sender=rows[0].model,
            table=table,
            model=rows[0].model,
            operation=operation,
            keys=[row.pk for row in rows if row.key],
            columns=columns,
            index=change.index,
            command=change.command,
            from_here=change.from_here,
        )
    for model in dict.fromkeys(row.model for row in change.rows if not row.key):
        if model is not None:
            _send_reset(model, change.index)
