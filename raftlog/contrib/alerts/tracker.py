"""Decides from a node's successive reports when the beginning and the end of a problem are due for a mail."""

from math import inf
from typing import Final, NamedTuple

from raftlog.contrib.alerts.problems import Problems, problems_in, split_key, worth_mailing, would_show
from raftlog.contrib.alerts.shared_state import AlertState
from raftlog.operations.status.extensions import declaration_of
from raftlog.operations.status.report import ClusterReport

# All in seconds.
BEGINS_AFTER: Final = 60.0
ENDS_AFTER: Final = 20.0  # so that a problem which comes and goes counts as one
TOGETHER: Final = 15.0  # changes that are due within this time share a mail
MAINTENANCE_TIME: Final = 1800.0  # for a drained host, and for an upgrade of all hosts' databases


class Changes(NamedTuple):
    begun: Problems
    ended: dict[str, str]  # key -> the summary that was mailed


class Tracker:
    """Every node tracks the problems, so that a change of leader does not restart their minute. Not thread-safe."""

    def __init__(self) -> None:
        self._present: Problems = {}
        self._report = ClusterReport()
        # Monotonic times, by key.
        self._first_seen: dict[str, float] = {}
        self._absent_since: dict[str, float] = {}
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
        known = {*self._first_seen, *_open_problems(state)}
        self._absent_since = {
            key: self._absent_since.get(key, now)
            for key in known - existing.keys()
            if would_show(report, key, now - self._term_seen_at)
        }
        lasting = {key for key in self._first_seen if now < self._absent_since.get(key, now) + ENDS_AFTER}
        self._first_seen = {key: self._first_seen.get(key, now) for key in lasting | self._present.keys()}

    def due(self, state: AlertState, now: float) -> Changes | None:
        """Return what to mail now, if anything. Call observe() first."""
        mailed = _open_problems(state)
        due_at = {key: self._first_seen[key] + self._delay(key) for key in self._present if key not in mailed}
        due_at |= {key: since + ENDS_AFTER for key, since in self._absent_since.items() if key in mailed}
        first = min(due_at.values(), default=inf)
        if now < first or any(now < time <= first + TOGETHER for time in due_at.values()):
            return None
        keys = [key for key, time in due_at.items() if time <= now]
        return Changes(
            begun={key: self._present[key] for key in keys if key not in mailed},
            ended={key: mailed[key] for key in keys if key in mailed},
        )

    def _delay(self, key: str) -> float:
        is_usual_in_upgrades = declaration_of(split_key(key)[1], self._report).is_usual_in_upgrades
        return MAINTENANCE_TIME if is_usual_in_upgrades else BEGINS_AFTER


def _open_problems(state: AlertState) -> dict[str, str]:
    return {key: flag.summary for key, flag in state.mailed.items() if flag.is_set}
