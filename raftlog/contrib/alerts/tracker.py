"""Decides from a node's successive reports when a problem, its further failures and its end are due for a mail."""

from datetime import UTC, datetime
from math import inf
from typing import Final

from raftlog.contrib.alerts.problems import (
    Changes,
    Problems,
    failures_of,
    has_new_failure,
    problems_in,
    split_key,
    worth_mailing,
    would_show,
)
from raftlog.contrib.alerts.shared_state import AlertState, UnsentProblem
from raftlog.operations.status.extensions import declaration_of
from raftlog.operations.status.report import ClusterReport

# All in seconds.
BEGINS_AFTER: Final = 60.0
ENDS_AFTER: Final = 20.0  # so that a problem which comes and goes counts as one
TOGETHER: Final = 15.0  # changes that are due within this time share a mail
MAINTENANCE_TIME: Final = 1800.0  # for a drained host, and for an upgrade of all hosts' databases
ESCALATION_INTERVAL: Final = 3600.0  # between mails about further failures of one problem
REMINDER_INTERVAL: Final = 86_400.0


class Tracker:
    """Tracks how long each problem has been present or absent. Not thread-safe.

    Every node does this, so that a change of leader does not restart the minute for which a problem must last.
    """

    def __init__(self) -> None:
        self._present: Problems = {}
        self._report = ClusterReport()
        # Monotonic times, by key.
        self._first_seen: dict[str, float] = {}
        self._absent_since: dict[str, float] = {}
        self._new_failure_since: dict[str, float] = {}
        self._term: int | None = None
        self._term_seen_at = 0.0

    def observe(self, report: ClusterReport, state: AlertState, now: float, unix_time: float) -> None:
        if report.term != self._term:
            self._term, self._term_seen_at = report.term, now
        in_maintenance = {
            node_id
            for node_id, drained in state.drained.items()
            if drained.is_set and unix_time < drained.changed_at + MAINTENANCE_TIME
        }
        self._report = report
        existing = problems_in(report)
        self._present = worth_mailing(existing, report, in_maintenance)
        known = {*self._first_seen, *state.still_open(), *state.still_unsent()}
        self._absent_since = {
            key: self._absent_since.get(key, now)
            for key in known - existing.keys()
            if would_show(report, key, now - self._term_seen_at)
        }
        lasting = {key for key in self._first_seen if now < self._absent_since.get(key, now) + ENDS_AFTER}
        self._first_seen = {key: self._first_seen.get(key, now) for key in lasting | self._present.keys()}
        self._observe_failures(state, now)

    def _observe_failures(self, state: AlertState, now: float) -> None:
        """Record since when each mailed problem has had a failure that no mail has reported.

        A problem that is missing from the current report, as during a failover, keeps its time.
        """
        mailed = state.still_open()
        since = {key: time for key, time in self._new_failure_since.items() if key in mailed}
        for key in mailed.keys() & self._present.keys():
            if has_new_failure(failures_of(key, self._present[key]), mailed[key].failures):
                since.setdefault(key, now)
            else:
                since.pop(key, None)
        self._new_failure_since = since

    def due(self, state: AlertState, now: float, unix_time: float) -> Changes | None:
        """Return what to mail now, if anything. Call observe() first."""

        def after(interval: float, earlier_unix_time: float) -> float:
            # A time from a clock that was far ahead must not silence the mail until then.
            return now + interval - abs(unix_time - earlier_unix_time)

        mailed, unsent, present = state.still_open(), state.still_unsent(), self._present
        still_open = {key: mail for key, mail in mailed.items() if key in present}
        begins = {key: self._first_seen[key] + self._delay(key) for key in present if key not in mailed}
        escalations = {
            key: max(since + BEGINS_AFTER, after(ESCALATION_INTERVAL, mailed[key].escalated_at))
            for key, since in self._new_failure_since.items()
            if key in still_open
        }
        ends = {key: since + ENDS_AFTER for key, since in self._absent_since.items() if key in mailed or key in unsent}
        # One reminder covers all open problems, so that there is one a day.
        reminders = [after(REMINDER_INTERVAL, mail.sent_at or mail.changed_at) for mail in still_open.values()]
        remind_at = min(reminders, default=inf)

        times = [*begins.values(), *escalations.values(), *ends.values(), remind_at]
        if now < min(times) or any(now < time <= min(times) + TOGETHER for time in times):
            return None
        escalated = {key: present[key] for key, time in escalations.items() if time <= now}
        return Changes(
            begun={key: present[key] for key, time in begins.items() if time <= now},
            escalated=escalated,
            reminders={key: present[key] for key in still_open if remind_at <= now and key not in escalated},
            ended={
                key: _describe_unsent(unsent[key]) if key in unsent else mailed[key].summary
                for key, time in ends.items()
                if time <= now
            },
        )

    def _delay(self, key: str) -> float:
        is_usual_in_upgrades = declaration_of(split_key(key)[1], self._report).is_usual_in_upgrades
        return MAINTENANCE_TIME if is_usual_in_upgrades else BEGINS_AFTER


def _describe_unsent(problem: UnsentProblem) -> str:
    due_at = datetime.fromtimestamp(problem.due_at, UTC)
    return (
        f"{problem.summary}\n"
        f"The node {problem.sender} could not mail this on {due_at:%Y-%m-%d at %H:%M} UTC. Then: {problem.situation}"
    )
