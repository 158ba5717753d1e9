"""A worker: it claims tasks in batches, runs them in threads, and records their outcomes, also in batches.

The thread that calls run() claims, renews and prunes. `threads` others run tasks, and one records outcomes. No thread
holds the condition `_changed` while it waits for the cluster.
"""

from __future__ import annotations

import logging
import os
import secrets
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from django.db import DatabaseError, close_old_connections, connections
from django.utils import timezone

from raftlog import clock
from raftlog.contrib.queue import commands
from raftlog.contrib.queue.models import QueuedTask, State
from raftlog.contrib.queue.running import Attempt
from raftlog.exceptions import CommandFailed, NotProposed, OutcomeUnknown, PayloadTooLarge, SessionExpired
from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.queue")

SHORTEST_PAUSE: Final = 0.05  # seconds between two looks at the local database while nothing is due
LONGEST_PAUSE: Final = 0.4
TROUBLE_PAUSE: Final = 1.0  # seconds after the database could not be read
LAST_PAUSE: Final = 2.0  # seconds between two attempts of a proposal, at most
PATIENCE: Final = 60.0  # seconds for which a worker that stops still repeats a proposal
MAX_BATCH: Final = 200  # tasks that one claim asks for
QUICK: Final = 0.2  # seconds; after a batch that took less, the next one is larger
MAX_OUTCOME_BYTES: Final = commands.MAX_BATCH_BYTES // 2  # of the texts in one `complete`
MAX_OUTCOMES: Final = 500
SURPLUS_AFTER: Final = 1.0  # seconds after which tasks that still wait here are left to other workers
PRUNE_INTERVAL: Final = 20.0  # seconds


class Counts(NamedTuple):
    """Tasks that a worker completed, attempts that failed, and attempts whose claim had ended."""

    completed: int = 0
    failed: int = 0
    lost: int = 0


@dataclass(eq=False)
class OpenClaim:
    """A claim of this worker whose outcome is not recorded yet."""

    attempt: Attempt
    renewed_at: float  # by clock.monotonic(). Changes: the thread of run()
    is_running: bool = False  # changed by the thread of its task, with Worker._changed held

    @property
    def key(self) -> tuple[str, int]:
        return self.attempt.id.hex, self.attempt.token

    def wants_renewal(self, now: float) -> bool:
        # A transactional task has read its row in its own transaction. A renewal would make that conflict.
        if self.is_running and self.attempt.row.transactional:
            return False
        return bool(now - self.renewed_at > self.attempt.row.visibility / 2)


class Worker:
    """Runs tasks. Call run() once; it blocks. Call stop() from any thread or signal handler.

    Args:
        queues: the queues to serve. None named: all.
        threads: how many tasks run at once.
        burst: end as soon as no task is due.
        name: unique among all workers.
        tell: called with a line about progress every `tell_interval` seconds, in the thread of run().
    """

    def __init__(
        self,
        queues: Iterable[str] = (),
        *,
        threads: int = 1,
        burst: bool = False,
        name: str = "",
        tell: Callable[[str], None] = lambda line: None,
        tell_interval: float = 10.0,
    ) -> None:
        if threads < 1:
            raise ValueError(f"threads is {threads!r}; at least 1 is needed")
        self.queues = sorted(set(queues))
        self.burst = burst
        self.name = name or f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(3)}"
        self._tell = tell
        self._tell_interval = tell_interval
        self._threads = [self._thread(f"queue-{n + 1}", self._work) for n in range(threads)]
        self._recorder = self._thread("queue-record", self._record)
        # How many tasks the next claim may ask for. Changes: the thread of run(), in _adapt() and _give_back().
        self._batch = threads
        self._stopping = threading.Event()
        self._reported_at = self._pruned_at = self._claimed_at = clock.monotonic()  # changed by the thread of run()
        # Guards all fields below.
        self._changed = threading.Condition()
        # By id and token. _claim() adds; _recorded(), _ran(), _forget() and _give_back() remove.
        self._open: dict[tuple[str, int], OpenClaim] = {}
        # The claims of `_open` that no thread has begun, the next one first. _next() takes them.
        self._todo: deque[OpenClaim] = deque()
        # Arguments of `complete` for attempts that have ended. _ran() appends; _take_outcomes() removes.
        self._outcomes: list[list[Any]] = []
        # _finish() or a dying thread sets these. Then the threads of tasks, and the recorder, end once they are idle.
        self._no_more_tasks = False
        self._no_more_outcomes = False
        self.counts = Counts()  # _count() replaces the whole tuple, so readers need no lock
        # The first error that ended a thread, which run() raises. None: all is well.
        self._died: BaseException | None = None

    def stop(self) -> None:
        """Claim no more, give back tasks that have not begun, and finish the others. Then run() returns."""
        self._stopping.set()

    def run(self) -> Counts:
        """Work until stop(), or in burst mode until no task is due. Raises the error that ended one of its threads."""
        for thread in (*self._threads, self._recorder):
            thread.start()
        try:
            self._feed()
        finally:
            self._finish()
        if self._died is not None:
            raise self._died
        return self.counts

    # The thread of run()

    def _feed(self) -> None:
        pause = SHORTEST_PAUSE
        while not self._stopping.is_set() and self._died is None:
            try:
                claimed = self._claim()
                self._look_after()
            except DatabaseError as error:
                self._log_unusable(error)
                close_old_connections()
                self._stopping.wait(TROUBLE_PAUSE)
                continue
            with self._changed:
                is_idle = not claimed and not self._open
                if is_idle and self.burst and not self._is_due():
                    return
                pause = min(pause * 1.3, LONGEST_PAUSE) if is_idle else SHORTEST_PAUSE
                if not claimed:
                    self._changed.wait(pause)

    def _claim(self) -> int:
        """Claim as many tasks as will run soon, if any is due. Returns how many it got."""
        with self._changed:
            waiting = len(self._todo)
            idle = len(self._threads) - sum(claim.is_running for claim in self._open.values())
        if self._batch <= len(self._threads):  # tasks take long: leave the others to idle workers
            wanted = idle - waiting
        else:
            wanted = self._batch - waiting if waiting <= self._batch // 2 else 0
        if wanted < 1 or not self._is_due():
            return 0
        self._adapt(clock.monotonic() - self._claimed_at)
        ids = self._propose(commands.claim, worker=self.name, queues=self.queues, count=wanted) or []
        self._claimed_at = now = clock.monotonic()
        rows = QueuedTask.objects.in_bulk(ids).values()
        ours = {row.id.hex: row for row in rows if row.worker == self.name and row.state == State.RUNNING}
        claimed = [OpenClaim(Attempt(ours[task_id]), now) for task_id in ids if task_id in ours]
        with self._changed:
            self._open |= {claim.key: claim for claim in claimed}
            self._todo += claimed
            self._changed.notify_all()
        return len(claimed)

    def _adapt(self, took: float) -> None:
        """Claim many short tasks at once, but few long ones: other workers could run them sooner."""
        if took < QUICK:
            self._batch = min(self._batch * 2, MAX_BATCH)
        elif took > 2 * QUICK:
            self._batch = max(self._batch // 2, len(self._threads))

    def _is_due(self) -> bool:
        """A guess by this host's database and clock, which costs no entry. The claim decides, by log time."""
        now = timezone.now()
        due = QueuedTask.objects.filter(state=State.READY, run_after__lte=now)
        if self.queues:
            due = due.filter(queue__in=self.queues)
        return due.exists() or QueuedTask.objects.filter(claimed_until__lte=now).exists()

    def _look_after(self) -> None:
        """Give surplus tasks back, renew claims, prune, and report progress, each if it is due."""
        now = clock.monotonic()
        if now - self._claimed_at > SURPLUS_AFTER:
            self._give_back(len(self._threads))
        with self._changed:
            old = [claim for claim in self._open.values() if claim.wants_renewal(now)]
        if old:
            answers = self._propose(commands.renew, claims=[list(claim.key) for claim in old]) or []
            for claim, is_current in zip(old, answers, strict=False):
                claim.renewed_at = now
                if not is_current:
                    self._forget(claim)
        if now - self._pruned_at > PRUNE_INTERVAL:
            self._pruned_at = now
            if QueuedTask.objects.filter(keep_until__lte=timezone.now()).exists():
                self._propose(commands.prune)
        if now - self._reported_at > self._tell_interval:
            self._reported_at = now
            self._tell(self.words())

    def words(self) -> str:
        counts = self.counts
        with self._changed:
            running, waiting = len(self._open) - len(self._todo), len(self._todo)
        return (
            f"{self.name}: {counts.completed} completed, {counts.failed} failed, {counts.lost} lost; "
            f"{running} running, {waiting} claimed"
        )

    def _forget(self, claim: OpenClaim) -> None:
        """Drop a claim that has ended. A task that runs already goes on, and its completion is refused."""
        with self._changed:
            if claim in self._todo:
                self._todo.remove(claim)
                self._open.pop(claim.key, None)
                self._count("lost")

    def _give_back(self, kept: int) -> None:
        """Let other workers have the tasks that have not begun, apart from the next `kept`."""
        with self._changed:
            not_begun = list(self._todo)[kept:]
            for claim in not_begun:
                self._todo.pop()
                self._open.pop(claim.key, None)
        if not_begun:
            self._batch = len(self._threads)
            self._propose(commands.release, claims=[list(claim.key) for claim in not_begun])

    def _propose(self, command: Any, **arguments: Any) -> Any:
        """Propose until the outcome is known, under one id, so that it is applied once. The recorder calls it too.

        Returns the result. None: it failed or is too large, its result is not kept, or the worker stops and gave up.
        """
        proposal_id, pause, stopped_at = "", SHORTEST_PAUSE, None
        while True:
            try:
                return command.with_options(proposal_id=proposal_id).propose(**arguments)
            except OutcomeUnknown as unknown:
                proposal_id, reason = unknown.proposal_id, str(unknown)
            except PayloadTooLarge as refused:
                end, reason = "%s is given up: %s. Until then tasks may run again", str(refused)
                break
            except NotProposed as refused:
                reason = str(refused)
            except SessionExpired:
                return None
            except CommandFailed as failed:
                end, reason = "%s failed on every node alike: %s. Mend that error: tasks may run again", str(failed)
                break
            fields = log_fields("command_retried", about=command.name, reason=reason)
            logger.warning("%s is proposed again: %s", command.name, reason, extra=fields)
            if self._stopping.is_set():
                stopped_at = stopped_at or clock.monotonic()
                if clock.monotonic() - stopped_at > PATIENCE:
                    end = "%s is given up, because this worker stops: %s. See `raft status`: tasks may run again"
                    break
            clock.sleep(pause)
            pause = min(pause * 2, LAST_PAUSE)
        logger.error(end, command.name, reason, extra=log_fields("command_failed", about=command.name, reason=reason))
        return None

    def _finish(self) -> None:
        self._give_back(0)
        with self._changed:
            self._no_more_tasks = True
            self._changed.notify_all()
        while any(thread.is_alive() for thread in self._threads):
            try:
                self._look_after()
            except DatabaseError as error:
                self._log_unusable(error)
            for thread in self._threads:
                thread.join(SHORTEST_PAUSE)
        with self._changed:
            self._no_more_outcomes = True
            self._changed.notify_all()
        self._recorder.join()

    def _log_unusable(self, error: DatabaseError) -> None:
        fields = log_fields("database_unusable", about=self.name, reason=str(error))
        logger.warning(
            "worker %s cannot use its database, and tries again: %s. If this lasts, see `raft status`",
            self.name,
            error,
            extra=fields,
        )

    # The threads that run tasks

    def _work(self) -> None:
        while (claim := self._next()) is not None:
            outcome = claim.attempt.outcome()
            if claim.attempt.is_settled and claim.attempt.row.backend:
                self._tell_django([claim.attempt.row])
            close_old_connections()
            self._ran(claim, outcome)

    def _next(self) -> OpenClaim | None:
        with self._changed:
            self._changed.wait_for(lambda: self._todo or self._no_more_tasks)
            if not self._todo:
                return None
            claim = self._todo.popleft()
            claim.is_running = True
            if len(self._todo) <= self._batch // 2:
                self._changed.notify_all()  # time to claim more
            return claim

    def _ran(self, claim: OpenClaim, outcome: list[Any] | None) -> None:
        with self._changed:
            claim.is_running = False
            if outcome is None:
                self._open.pop(claim.key, None)
                self._count("completed" if claim.attempt.is_settled else "lost")
            else:
                self._outcomes.append(outcome)
            self._changed.notify_all()

    # The thread that records outcomes

    def _record(self) -> None:
        while outcomes := self._take_outcomes():
            answers = self._propose(commands.complete, outcomes=outcomes)
            self._tell_django(self._recorded(outcomes, answers or [False] * len(outcomes)))

    def _take_outcomes(self) -> list[list[Any]]:
        """The outcomes that wait, as far as they fit into one entry. Empty: the worker ends."""
        with self._changed:
            self._changed.wait_for(lambda: self._outcomes or self._no_more_outcomes)
            size, count = 0, 0
            for outcome in self._outcomes[:MAX_OUTCOMES]:
                size += sum(len(text.encode()) for text in outcome[2:] if text)
                if count and size > MAX_OUTCOME_BYTES:
                    break
                count += 1
            taken, self._outcomes = self._outcomes[:count], self._outcomes[count:]
            return taken

    def _recorded(self, outcomes: list[list[Any]], answers: list[bool]) -> list[QueuedTask]:
        """Take in the answers. Returns the recorded tasks of Django's tasks API."""
        of_django = []
        with self._changed:
            for (task_id, token, _, kind, _), is_recorded in zip(outcomes, answers, strict=True):
                claim = self._open.pop((task_id, token), None)
                if claim is not None and is_recorded and claim.attempt.row.backend:
                    of_django.append(claim.attempt.row)
                self._count("lost" if not is_recorded else "failed" if kind else "completed")
            self._changed.notify_all()
        return of_django

    def _tell_django(self, rows: list[QueuedTask]) -> None:
        for row in rows:
            from raftlog.contrib.queue.backend import tell_finished

            try:
                tell_finished(row)
            except Exception:  # the worker goes on if a receiver fails
                logger.exception(
                    "a receiver of task_finished failed for %s. Mend the receiver: it is not called again for this run",
                    row,
                    extra=log_fields("receiver_failed", about="task_finished"),
                )

    def _count(self, name: str) -> None:
        """Add one to this field of Counts. Called with _changed held."""
        self.counts = self.counts._replace(**{name: getattr(self.counts, name) + 1})

    def _thread(self, name: str, body: Callable[[], None]) -> threading.Thread:
        """A thread whose error ends the worker. run() raises that error."""

        def main() -> None:
            try:
                body()
            except BaseException as error:
                fields = log_fields("thread_died", about=name, reason=str(error))
                logger.critical(
                    "worker %s: thread %s died. Mend the error below, and start the worker again",
                    self.name,
                    name,
                    exc_info=True,
                    extra=fields,
                )
                with self._changed:
                    self._died = self._died or error
                    self._no_more_tasks = self._no_more_outcomes = True
                    self._changed.notify_all()
            finally:
                connections.close_all()

        return threading.Thread(target=main, name=name)


def run_all(queues: Iterable[str] = (), *, threads: int = 1) -> Counts:
    """Run the tasks that are due in this process, until there are none: for tests and scripts."""
    return Worker(queues, threads=threads, burst=True).run()
