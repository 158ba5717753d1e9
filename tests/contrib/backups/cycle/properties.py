"""Restores to a time as an operator would, and compares the outcome with the oracle."""

import re
import shlex
from datetime import UTC, datetime, timedelta

from tests.contrib.backups.cycle.host import Host
from tests.contrib.backups.cycle.oracle import Oracle, Rows
from tests.raft.log.memory import MemoryLog

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)
RECIPE = ["--storage", "backups", "--replace", "--move-aside", "all", "--noinput"]


class WrongRows(AssertionError):
    """A restore has reported success without giving the rows of its time."""


class NeedlessRefusal(AssertionError):
    """A time cannot be restored, although the oracle covers it or a refusal has offered it."""


def _cluster_at(time: int, refusal: str) -> str:
    """Read from a refusal's list which cluster was the last to be founded before `time`."""
    first, *_ = re.findall(r"^  (\S+): ", refusal, re.MULTILINE)
    later = re.findall(r"^  (\S+): descends from \S+ since (\S+);", refusal, re.MULTILINE)
    founded = [name for name, since in later if datetime.fromisoformat(since) <= EPOCH + time * MICROSECOND]
    return [first, *founded][-1]


class RestoreChecker:
    def __init__(self, oracle: Oracle, host: Host) -> None:
        self._oracle = oracle
        self._host = host
        self.restored_log: MemoryLog | None = None  # of the last restore that succeeded

    def check(self, time: int, *, is_storage_reliable: bool = True) -> None:
        """Nothing distinguishes a copy from production, so the same is required of both timelines."""
        arguments = [*RECIPE, "--to-time", (EPOCH + time * MICROSECOND).isoformat()]
        timelines = self._oracle.timelines_at(time)
        expected = [timeline.last_at(time).rows for timeline in timelines]
        outcomes = [self._restore(arguments)]
        if "has several clusters" in str(outcomes[0]):
            arguments += ["--cluster-id", _cluster_at(time, outcomes[0])]
            outcomes = [self._restore(arguments)]
        if len(timelines) > 1 and "has several histories" in str(outcomes[0]):
            histories = re.findall(r"^  (\w+): up to entry", outcomes[0], re.MULTILINE)
            outcomes = [self._restore([*arguments, "--history", history]) for history in histories]
        for outcome in outcomes:
            if not isinstance(outcome, str) and outcome not in expected:
                raise WrongRows(f"a restore to {time} gave {outcome} instead of one of {expected}")
        if not is_storage_reliable:
            return
        for timeline in timelines:
            last = timeline.last_at(time)
            if self._oracle.covers(timeline, time) and last.rows not in outcomes:
                raise NeedlessRefusal(f"entry {last.index} at {time} is covered, but the outcomes are {outcomes}")
        for outcome in outcomes:
            if isinstance(outcome, str):
                self._check_printed_command(outcome)

    def _check_printed_command(self, refusal: str) -> None:
        offer = re.search(r"time that can be restored is (\S+) \(entry (\d+)\)", refusal)
        if offer is None:
            reasons = "no backup|has several histories"
            assert re.search(reasons, refusal), f"a refusal offers no command: {refusal}"
            return
        time = (datetime.fromisoformat(offer[1]) - EPOCH) // MICROSECOND
        expected = self._oracle.entries_up_to(int(offer[2]), time)[-1].rows
        outcome = self._restore(shlex.split(refusal.rpartition("manage.py raft restore")[2]))
        if isinstance(outcome, str):
            raise NeedlessRefusal(f"the command in {refusal!r} fails: {outcome}")
        if outcome != expected:
            raise WrongRows(f"the command in {refusal!r} gave {outcome} instead of {expected}")

    def _restore(self, arguments: list[str]) -> Rows | str:
        """Return the restored rows, or the text of the refusal."""
        if refusal := self._host.restore(arguments):
            return refusal
        self.restored_log = self._host.apply_restored_log()
        return self._host.rows()
