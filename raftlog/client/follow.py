"""`follow_changes()` starts a thread that reads the change feed and sends a Django signal for each change."""

from __future__ import annotations

import itertools
import logging
import threading

from django.db import connections

from raftlog import signals
from raftlog.client.changes import Change, ChangeFeed, Reset, changes
from raftlog.exceptions import ChangeFeedOff
from raftlog.log_fields import log_fields
from raftlog.runtime import forks

logger = logging.getLogger("raftlog.feed")

# The thread that sends signals. None: none was started. Changes: follow_changes().
_thread: threading.Thread | None = None
_lock = threading.Lock()  # held to change `_thread`


def _forked() -> None:
    global _thread, _lock
    _thread, _lock = None, threading.Lock()


forks.in_child(_forked)


def follow_changes(since: int | None = None) -> None:
    """Send `raftlog.signals.rows_changed` in this process, for changes from now on or after an index.

    This starts a thread, unless that thread runs. A node's process calls it by itself if there are receivers.

    In other processes, call it when they begin to serve: in asgi.py, or in post_fork of gunicorn. AppConfig.ready() is
    too early, since every manage.py runs it. So is any place before a fork, since threads do not survive one.

    Raises ChangeFeedOff.
    """
    global _thread
    forks.notice()
    if _thread is None or not _thread.is_alive():
        feed = changes(since)  # this reads the database, so it stays outside the lock
        with _lock:
            if _thread is None or not _thread.is_alive():
                _thread = threading.Thread(target=_send_all, args=(feed,), name="raftlog-follower", daemon=True)
                _thread.start()


def _send_all(feed: ChangeFeed) -> None:
    try:
        for value in feed:
            if isinstance(value, Reset):
                signals.send_logged(signals.changes_reset, logger, sender=None, index=value.index)
            elif isinstance(value, Change):
                send_signals(value)
    except ChangeFeedOff as error:
        logger.error(
            "this process sends no more signals of changes: %s",
            error,
            extra=log_fields("feed_ended", reason=str(error)),
        )
    finally:
        connections[feed.settings.database].close()


def send_signals(change: Change) -> None:
    """Send `rows_changed`, once for successive rows with the same kind of change."""
    for (table, operation, columns), group in itertools.groupby(
        change.rows, lambda row: (row.table, row.operation, row.columns)
    ):
        rows = list(group)
        signals.send_logged(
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
