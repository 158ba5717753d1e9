"""Gives each wait of an application a name and a duration, as the wait events of pg_stat_activity do.

`Wait` surrounds each place where an application can block. While a process has anything to report, one of its threads
sends the report to the host's node, which keeps the metrics and finds out why a long wait lasts (node/activity.py).
"""

import enum
import itertools
import logging
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from math import inf
from typing import Final, Self
from weakref import WeakValueDictionary

import msgspec

from raftlog.apply.metadata.sessions import this_program
from raftlog.client import in_flight
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.utils import clock, forks
from raftlog.utils.log_fields import log_fields
from raftlog.utils.pid_namespace import pid_namespace

logger = logging.getLogger("raftlog.waits")

SLOW: Final = 0.1  # seconds, from which a wait is listed
URGENT: Final = 0.4  # seconds, from which a wait is reported at once, so that its log line can give the reason
LOGGED: Final = 1.0  # seconds, from which a wait is logged
REPORT_TIMEOUT: Final = 0.5  # seconds
NOT_ANSWERING: Final = "this host's node is not answering: it is down, stopped, or waiting for its disk"
REPORT_INTERVAL: Final = 0.25  # seconds between reports while a wait is urgent
ROUTINE_INTERVAL: Final = 2.0  # otherwise, because each report costs the process and its node CPU time
OVERLOAD_GAP: Final = 10.0  # seconds without a long wait in a command's queue, after which its overload is over
MAX_UNREPORTED: Final = 65_536  # waits that a process keeps while its node does not answer


class WaitEvent(enum.StrEnum):
    """What an application waits for. docs/howto/monitoring.md describes each."""

    READ_INDEX = "read_index"
    NODE = "node"
    LEADER = "leader"
    KEYS = "keys"
    LOCK = "lock"
    QUEUE = "queue"
    COMMIT = "commit"
    APPLY = "apply"
    PRIMARY = "primary"
    HOOKS = "hooks"


class Activity(msgspec.Struct):
    """A wait or, if `event` is None, something that holds locks."""

    event: WaitEvent | None
    owner: str  # the process and the process's request
    seconds: float
    session_pid: str = ""  # PostgreSQL: that of the session on the primary, if there is one
    reason: str = ""
    id: int = 0  # unique within the process
    is_over: bool = False
    node_id: str = ""
    began_at: float = 0.0  # Unix time on that node
    command: str = ""  # the one whose outcome is awaited, if any


class ProcessReport(msgspec.Struct):
    """What a process has seen since its last report. Conflicts and retries are counted by table."""

    program: str
    activities: list[Activity]
    durations: dict[WaitEvent, list[float]]
    conflicts: dict[str, int]
    retries: dict[str, int]
    has_read_feed: bool = False
    forwarded_queries: int = 0
    pid_namespace: int = 0  # processes in two containers can have the same `program`
    refusals: dict[str, int] = {}  # the calls that the process has refused by itself, by command


# The ID of a wait -> what it really waits for, and why.
Causes = dict[int, tuple[WaitEvent, str]]


class ReportWaits(NodeRequest[Causes], frozen=True, tag="report_waits"):
    """Sends a process's report to its node.

    The answer has the causes of the reported waits, as far as the node knows them.
    """

    report: ProcessReport


_totals: Final[ContextVar[dict[WaitEvent, float] | None]] = ContextVar("raftlog_wait_totals", default=None)
_is_waiting: Final = ContextVar("raftlog_is_waiting", default=False)
_conflicted: Final[ContextVar[tuple[str, ...]]] = ContextVar("raftlog_conflicted", default=("",))
_ids: Final = itertools.count(1)


def owner(request: object = None) -> str:
    """Describe this process and a request, which by default is that of this thread."""
    request = request or in_flight.current_request()
    return f"{request} in {this_program()}" if request else this_program()


class Wait:
    """A context manager around one wait. A wait inside another one counts as part of the outer wait.

    `event`, `session_pid` and `command` are as in Activity. Another thread calls `holder`, which says who has the lock,
    if known.
    """

    def __init__(
        self, event: WaitEvent | None, session_pid: str = "", *, holder: Callable[[], str] = str, command: str = ""
    ) -> None:
        self.event, self.id = event, next(_ids)
        self.cause: tuple[WaitEvent, str] | None = None  # as in Causes; the reporter sets this
        self.check: Callable[[], None] | None = None  # the reporter calls this every REPORT_INTERVAL
        self._session_pid = session_pid
        self._holder = holder
        self._command = command
        self._request = in_flight.current_request()
        self._began_at = clock.monotonic()

    def __enter__(self) -> Self:
        self._is_outermost = not _is_waiting.get()
        if self._is_outermost:
            _is_waiting.set(True)
            reporter.add(self)
        return self

    def __exit__(self, *exc_info: object) -> None:
        if not self._is_outermost:
            return
        _is_waiting.set(False)
        (event, reason), seconds = self.cause or (self.event, ""), self.seconds
        assert event is not None
        reporter.end(self, event, seconds)
        if (of_request := _totals.get()) is not None:
            of_request[event] = of_request.get(event, 0.0) + seconds
        if seconds >= LOGGED and self._is_worth_logging(event, reason):
            who, reason = owner(self._request), reason or "see `manage.py raft activity`"
            fields = log_fields("long_wait", about=event.value, reason=reason, seconds=seconds)
            logger.warning("%s waited %.1f s for %s: %s", who, seconds, event, reason, extra=fields)

    def _is_worth_logging(self, event: WaitEvent, reason: str) -> bool:
        if event is WaitEvent.QUEUE:  # thousands of calls may wait there, all for the same reason
            return reporter.note_overload(self._command)
        # A statement that takes long on PostgreSQL's primary for no reason of raftlog's is simply a slow statement.
        return bool(reason) or event is not WaitEvent.PRIMARY

    @property
    def seconds(self) -> float:
        return clock.monotonic() - self._began_at

    def as_activity(self, *, is_over: bool = False) -> Activity:
        event, reason = (self.cause or (self.event, "")) if is_over else (self.event, self._holder())
        who = owner(self._request)
        return Activity(event, who, self.seconds, self._session_pid, reason, self.id, is_over, command=self._command)


@contextmanager
def timed() -> Iterator[dict[WaitEvent, float]]:
    """Yield a dictionary to which the waits inside this block add their seconds."""
    seconds: dict[WaitEvent, float] = {}
    with _totals.set(seconds):
        yield seconds


def count_conflict(tables: Iterable[str] = ()) -> None:
    """Count a transaction that has conflicted, for each table that is known to be the cause."""
    _conflicted.set(tuple(set(tables)) or ("",))
    reporter.conflicts.extend(_conflicted.get())
    reporter.start()


def count_retry() -> None:
    """Count a retry, for the tables of this thread's last conflict."""
    reporter.retries.extend(_conflicted.get())
    _conflicted.set(("",))
    reporter.start()


def count_forwarded_query() -> None:
    """Count a query that runs on PostgreSQL's primary because this host is behind (rule: forwarded queries)."""
    reporter.forwarded_queries.append(None)
    reporter.start()


def count_refusal(command: str) -> None:
    """Count a call that this process has refused without asking the leader (rule: overload)."""
    reporter.refusals.append(command)
    reporter.start()


class Reporter:
    """Sends this process's waits to its node. Thread-safe without a lock, because each change is one atomic call."""

    def __init__(self) -> None:
        # Whether a node takes reports, and how to send one. Neither raises. node/local_proposer.py sets both.
        self.has_node: Callable[[], bool] = bool
        self.send: Callable[[ProcessReport], Causes] = lambda report: {}
        self._start_over()
        forks.in_child(self._start_over)

    def _start_over(self) -> None:
        self.current: WeakValueDictionary[int, Wait] = WeakValueDictionary()  # by ID; a connection may be dropped
        self.conflicts: deque[str] = deque(maxlen=MAX_UNREPORTED)
        self.retries: deque[str] = deque(maxlen=MAX_UNREPORTED)
        self.forwarded_queries: deque[None] = deque(maxlen=MAX_UNREPORTED)  # an item for each, because += is not atomic
        self.refusals: deque[str] = deque(maxlen=MAX_UNREPORTED)
        self._overloaded_at: dict[str, float] = {}  # by command: the end of the latest long wait in its queue
        self._durations: deque[tuple[WaitEvent, float]] = deque(maxlen=MAX_UNREPORTED)
        self._ended: deque[Activity] = deque(maxlen=MAX_UNREPORTED // 64)  # the slow ones
        self._has_read_feed = False
        self._feed_report_at = -inf  # when the node must next hear of that
        self._running = threading.Lock()  # held while the thread exists

    def add(self, wait: Wait) -> Wait:
        self.current[wait.id] = wait
        self.start()
        return wait

    def end(self, wait: Wait, event: WaitEvent, seconds: float) -> None:
        self._durations.append((event, seconds))
        if seconds >= SLOW:
            self._ended.append(wait.as_activity(is_over=True))
        self.current.pop(wait.id, None)
        self.start()

    def note_overload(self, command: str) -> bool:
        """Note a long wait in the command's queue, and return whether it is the first of an overload."""
        now = clock.monotonic()
        previous, self._overloaded_at[command] = self._overloaded_at.get(command, -inf), now
        return now - previous > OVERLOAD_GAP

    def note_feed_read(self) -> None:
        """Tell the node that this process reads the change feed, so that the node applies each entry immediately."""
        self._has_read_feed = True
        self.start()

    def start(self) -> None:
        if self._running.locked() or not self.has_node() or forks.is_uwsgi_master():
            return
        if self._running.acquire(blocking=False):
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(target=self._run, name="raftlog-wait-reporter", daemon=True).start()

    def _run(self) -> None:
        running, due, was_urgent = self._running, clock.monotonic() + ROUTINE_INTERVAL, False
        while self._has_news() and running is self._running:  # a greenlet continues in a forked child
            clock.sleep(REPORT_INTERVAL)
            for check in filter(None, [each.check for each in self._waits()]):
                check()
            is_urgent = any(each.seconds >= URGENT for each in self._waits())
            if self._has_read_feed:
                due = min(due, self._feed_report_at)
            if is_urgent or was_urgent or clock.monotonic() >= due:
                self.report()
                due = clock.monotonic() + ROUTINE_INTERVAL
            was_urgent = is_urgent
        running.release()
        if self._has_news():
            self.start()

    def _has_news(self) -> bool:
        has_counts = self.conflicts or self.retries or self.forwarded_queries or self.refusals
        return bool(self.current or self._durations or has_counts or self._has_read_feed)

    def _waits(self) -> list[Wait]:
        return [each for ref in self.current.valuerefs() if (each := ref())]

    def report(self) -> None:
        """Send the node this process's waits, conflicts and other counts since the last report.

        The node answers with the cause of each wait that it can explain, which is stored on that wait.
        """
        durations: dict[WaitEvent, list[float]] = {}
        for event, seconds in _drain(self._durations):
            durations.setdefault(event, []).append(seconds)
        slow = [each.as_activity() for each in self._waits() if each.seconds >= URGENT]
        conflicts, retries = Counter(_drain(self.conflicts)), Counter(_drain(self.retries))
        forwarded, refusals = len(_drain(self.forwarded_queries)), Counter(_drain(self.refusals))
        has_read_feed, self._has_read_feed = self._has_read_feed, False
        if has_read_feed:
            self._feed_report_at = clock.monotonic() + ROUTINE_INTERVAL
        if slow or durations or conflicts or retries or forwarded or refusals or has_read_feed:
            activities = [*slow, *_drain(self._ended)]
            report = ProcessReport(
                this_program(),
                activities,
                durations,
                {**conflicts},
                {**retries},
                has_read_feed,
                forwarded,
                pid_namespace(),
                {**refusals},
            )
            for wait_id, cause in self.send(report).items():
                if (wait := self.current.get(wait_id)) is not None:
                    wait.cause = cause


def _drain[Item](queue: deque[Item]) -> list[Item]:
    items = []
    with suppress(IndexError):
        for _ in range(len(queue)):
            items.append(queue.popleft())
    return items


reporter: Final = Reporter()
