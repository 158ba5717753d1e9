"""Keeps one call from ending leader after leader (rule: suspect calls).

After a failover, a call that the former leader may have been running is marked in the database, and then runs alone.
The commit of its result removes the mark. A leader that finds a mark therefore knows which call was running.
"""

from collections import Counter
from collections.abc import Callable
from itertools import takewhile
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog import parts
from raftlog.commands.failures import report_stopped
from raftlog.commands.scheduling.schedule_table import command_of
from raftlog.exceptions.commands import CommandCrashed
from raftlog.node.worker.deaths import Evidence, LeaderDeaths
from raftlog.raft.server.commands.call_queue import MAX_CALLS
from raftlog.raft.server.commands.calls import Call, CallBatch, Mark, Marking, Report
from raftlog.utils import clock

MARKING_SHARE: Final = 0.25  # of a call's remaining time, which it may lose because suspect calls run one by one
MARKING_PAUSE: Final = 60.0  # seconds without a mark, after which the next suspect call gets one in any case
MAX_ANSWER_WAIT: Final = 10.0  # seconds for which a marked call waits for its former leader to answer
POLL_INTERVAL: Final = 0.1  # seconds

type Attempt = Callable[[CallBatch], Report]


class Suspects:
    """Stands between the dispatcher and the worker. Only the dispatcher's thread calls this."""

    def __init__(self, node_id: str, deaths: LeaderDeaths) -> None:
        self._node_id = node_id
        self._deaths = deaths
        self._term = 0
        self._counts: Counter[str] = Counter()  # the marks that this term has added, by command
        self._marked_at = -inf  # when it added the last one
        self._marks: dict[str, Mark] = {}  # a copy of the table
        self._is_copy_current = False
        self._has_table = False

    def run(self, batch: CallBatch, attempt: Attempt) -> Report:
        """Make one attempt at the first calls of `batch`. The queue hands out the others again."""
        if batch.term != self._term:
            self._term, self._is_copy_current = batch.term, False
            self._counts.clear()
            self._marked_at = -inf
        if not self._is_copy_current:
            report = attempt(replace(batch, marking=Marking.READ))
            if report.problem:
                return report
            self._marks, self._has_table = report.marks or {}, report.marks is not None
            self._is_copy_current = True
        if ordinary := list(takewhile(self._is_ordinary, batch.calls)):
            return attempt(replace(batch, calls=ordinary))
        return self._run_alone(replace(batch, calls=batch.calls[:1], node_id=self._node_id), attempt)

    def _is_ordinary(self, call: Call) -> bool:
        is_marked = bool(self._marks) and call.digest in self._marks
        return not (is_marked or self._needs_mark(call))

    def _needs_mark(self, call: Call) -> bool:
        if not (call.is_suspect and self._has_table) or call.failure:
            return False
        command = command_of(call)
        if parts.is_system_command(command):  # these run none of the project's code
            return False
        # Each mark costs a commit. With many callers or slow disks, the last ones would miss their deadlines.
        has_time = clock.monotonic() < call.arrived_at + MARKING_SHARE * (call.deadline - call.arrived_at)
        return clock.monotonic() > self._marked_at + MARKING_PAUSE or (has_time and self._counts[command] < MAX_CALLS)

    def _run_alone(self, batch: CallBatch, attempt: Attempt) -> Report:
        (call,) = batch.calls
        mark = self._marks.get(call.digest)
        if not call.failure and (mark is None or mark.term != batch.term):
            if mark is not None and (changed := self._postpone_or_fail(call, mark)) is not None:
                return Report([changed])
            self._deaths.marked_terms.add(batch.term)
            report = attempt(replace(batch, marking=Marking.ADD))
            if report.problem:
                self._is_copy_current = False
                return report
            self._counts[command_of(call)] += 1
            self._marked_at = clock.monotonic()
        with self._deaths.running_marked_call(batch.term):
            report = attempt(replace(batch, marking=Marking.REMOVE))
        self._marks.pop(call.digest, None)
        self._is_copy_current = not (report.problem or report.calls)  # a rollback restores the mark
        return report

    def _postpone_or_fail(self, call: Call, mark: Mark) -> Call | None:
        """Decide what happens to a call that a leader has marked, according to whether that leader has died.

        Return the call, postponed or failed, as it is to stay in the queue, or None if it may run again.
        """
        evidence, now = self._deaths.evidence_for(mark), clock.monotonic()
        wait_until = call.arrived_at + min(MAX_ANSWER_WAIT, (call.deadline - call.arrived_at) / 2)
        # A call that has spent that time in the queue still gives the node a moment to answer.
        if evidence in (Evidence.NONE, Evidence.NOT_RUNNING) and (now < wait_until or not call.not_before):
            return replace(call, not_before=now + POLL_INTERVAL)
        if evidence in (Evidence.NONE, Evidence.SURVIVED):
            return None
        what = (
            f"was rolled back, because the leader {mark.node_id} died while running only this call, which was already "
            "suspected of having ended a leader. Make it use less memory, or raise the container's memory limit"
        )
        return replace(call, failure=report_stopped(command_of(call), CommandCrashed, what, "", has_ended_leader=True))
