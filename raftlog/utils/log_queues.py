"""Keeps the project's log handlers from blocking a node. docs/reference/logs.md describes the behaviour.

A handler may save a row, which needs the very node that is logging, or write to a collector that hangs. While a process
is a node or a command worker, each handler therefore gets raftlog's records through a bounded queue, on a thread of its
own. The project's own records reach the handler directly, as they do in any other process, unless that could
deadlock (see HandlerQueue._could_deadlock()).
"""

import logging
import queue
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import QueueListener
from typing import Any, Final, override

from django.db import connections

from raftlog.utils import clock, forks, loggers
from raftlog.utils.detached_records import DetachedRecord, detach
from raftlog.utils.log_fields import log_fields

MAX_RECORDS: Final = 10_000  # that wait for one handler
MAX_BYTES: Final = 32 * 2**20  # of those records, roughly
FLUSH_TIMEOUT: Final = 2.0  # seconds for which a stopping node waits for all handlers together
# The top-level loggers of raftlog, and of the libraries that run on a node's threads.
QUEUED_LOGGERS: Final = frozenset({loggers.ROOT, "asyncio", "autobahn", "concurrent", "daphne", "psycopg", "twisted"})

_this_thread: Final = threading.local()  # `is_handler` is set on the thread of a queue


class _BoundedQueue(queue.Queue[Any]):
    """Drops the oldest records if it is full, because the last ones say why a node has stopped.

    Queue calls both methods with its lock held.
    """

    def __init__(self) -> None:
        super().__init__()
        self.dropped = 0
        self._bytes = 0

    @override
    def _put(self, item: Any) -> None:
        self._bytes += _size_of(item)
        while self.queue and (len(self.queue) >= MAX_RECORDS or self._bytes > MAX_BYTES):
            self._get()
            self.unfinished_tasks -= 1
            self.dropped += 1
        super()._put(item)

    @override
    def _get(self) -> Any:
        item = super()._get()
        self._bytes -= _size_of(item)
        return item


def _size_of(item: object) -> int:
    return item.size if isinstance(item, DetachedRecord) else 0


class HandlerQueue(QueueListener):
    """The queue and the thread of one handler. As the handler's last filter, it takes records out of their thread."""

    def __init__(self, handler: logging.Handler) -> None:
        self._input = _BoundedQueue()
        super().__init__(self._input)
        self.handler = handler
        self._reported = 0  # how many of the dropped records the handler has been told about

    def filter(self, record: logging.LogRecord) -> bool:
        if not (_is_queued(record.name) or self._could_deadlock()):
            return True
        try:
            self._input.put(detach(record))
        except Exception:  # noqa: BLE001  (as in a handler, a faulty record must not fail the code that logs it)
            self.handler.handleError(record)
        return False

    def _could_deadlock(self) -> bool:
        """Return whether the handler is busy, and the calling thread is in a transaction, as a command is.

        A handler that saves a row holds its own lock while it waits for the write lock, which that transaction may
        hold. What a handler logs itself is not queued, because its guard against recursion would not see that.
        """
        if not self._input.unfinished_tasks or hasattr(_this_thread, "is_handler"):
            return False
        return any(each.in_atomic_block for each in connections.all(initialized_only=True))

    def mark(self) -> threading.Event:
        """Return an event that is set once the handler has got all records that are queued now."""
        reached = threading.Event()
        self._input.put(reached)
        return reached

    def handle(self, item: Any) -> None:
        _this_thread.is_handler = True
        if isinstance(item, threading.Event):
            item.set()
            return
        if dropped := self._input.dropped - self._reported:
            self._reported += dropped
            if self.handler.level <= logging.WARNING:
                self._emit(_record_of_dropped(dropped))
        self._emit(item.record)

    def _emit(self, record: logging.LogRecord) -> None:
        """Pass a record to the handler, skipping its filters, which have run on the record's own thread."""
        try:
            with self.handler.lock or threading.Lock():
                self.handler.emit(record)
        except Exception:  # noqa: BLE001  (the project's handler may raise anything)
            self.handler.handleError(record)


class _Queues:
    """The queues of this process. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # protects the fields below
        self._users = 0
        self._by_handler: dict[logging.Handler, HandlerQueue] = {}

    def open(self) -> None:
        with self._lock:
            self._users += 1
            for name in [*QUEUED_LOGGERS, *filter(_is_queued, list(logging.root.manager.loggerDict))]:
                self._cover(name)
            for logger in loggers.children():
                logger.addFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """Give each new handler of the record's logger a queue, and let the record pass.

        Handlers can appear late: `runserver`, for one, applies LOGGING again after the node has started.
        """
        self._cover(record.name)
        return True

    def _cover(self, logger_name: str) -> None:
        with self._lock:
            for handler in _handlers_of(logging.getLogger(logger_name)) if self._users else ():
                if handler not in self._by_handler:
                    handler_queue = HandlerQueue(handler)
                    handler_queue.start()
                    handler.addFilter(handler_queue)
                    self._by_handler[handler] = handler_queue

    def flush(self) -> None:
        with self._lock:
            open_queues = list(self._by_handler.values())
        _flush(open_queues)

    def close(self) -> None:
        with self._lock:
            self._users = max(self._users - 1, 0)  # a forked child has none
            closing = [] if self._users else self._uncover()
        stuck = _flush(closing)
        for each in closing:
            if each in stuck:
                each.enqueue_sentinel()
                each.handler.createLock()  # logging.shutdown() would wait forever for the one that the thread holds
            else:
                each.stop()

    def _uncover(self) -> list[HandlerQueue]:
        for logger in loggers.children():
            logger.removeFilter(self)
        uncovered, self._by_handler = list(self._by_handler.values()), {}
        for each in uncovered:
            each.handler.removeFilter(each)
        return uncovered

    def start_over_in_child(self) -> None:
        """Reset the queues in a forked child, where the parent's threads do not exist."""
        self._lock = threading.RLock()
        self._users = 0
        self._uncover()


_queues: Final = _Queues()
forks.in_child(_queues.start_over_in_child)


@contextmanager
def handlers_in_background() -> Iterator[None]:
    """Queue raftlog's records in the whole process until the block ends, and then wait briefly for the handlers."""
    _queues.open()
    try:
        yield
    finally:
        _queues.close()


def flush() -> None:
    """Wait until the handlers have got the queued records, for up to FLUSH_TIMEOUT."""
    _queues.flush()


def _flush(queues: list[HandlerQueue]) -> list[HandlerQueue]:
    """Return the queues that are not empty after FLUSH_TIMEOUT."""
    deadline = clock.monotonic() + FLUSH_TIMEOUT
    marks = [each.mark() for each in queues]
    return [each for each, reached in zip(queues, marks, strict=True) if not reached.wait(deadline - clock.monotonic())]


def _is_queued(logger_name: str | None) -> bool:
    return (logger_name or "").partition(".")[0] in QUEUED_LOGGERS


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    handlers = list(logger.handlers)
    while logger.propagate and logger.parent is not None:
        logger = logger.parent
        handlers += logger.handlers
    if not handlers and logging.lastResort is not None:
        handlers.append(logging.lastResort)
    return [each for each in handlers if not isinstance(each, logging.NullHandler)]


def _record_of_dropped(count: int) -> logging.LogRecord:
    text = "%d log records were dropped, because too many were waiting for this handler. Check where it writes to"
    logger, fields = logging.getLogger("raftlog.node"), log_fields("records_dropped")
    return logger.makeRecord(logger.name, logging.WARNING, __file__, 0, text, (count,), None, extra=fields)
