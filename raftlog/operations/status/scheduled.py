"""Judges the scheduled calls and the schedules, for a leader's status and for a single host without a node."""

from collections.abc import Iterator, Mapping

from raftlog.apply.metadata.tables import Schedule
from raftlog.commands.scheduling.periodic import State
from raftlog.commands.scheduling.scheduled_states import MAX_COUNTED, OVERDUE_AFTER, StateCounts
from raftlog.operations.status.sections import ScheduleTimes
from raftlog.raft.server.problems import FailureGroup, Problem, WarningCode


def scheduled_warnings(counts: StateCounts, last_failed_at: int, states: Mapping[str, State]) -> Iterator[Problem]:
    """Yield warnings about failed, retrying and overdue calls, and about suspended or held-back schedules.

    `states` has the state of each schedule, by the name of its command.
    """
    if counts.failed:
        yield Problem(
            WarningCode.FAILED_CALLS,
            f"{_number_of_calls(counts.failed, 'has', 'have')} failed. Run or cancel each on the admin's page "
            "Scheduled calls, or with `manage.py raft scheduled --state failed`",
            failures={"calls": FailureGroup(counts.failed, last_failed_at / 1e6)},
        )
    if counts.retrying:
        yield Problem(
            WarningCode.RETRYING_CALLS,
            f"{_number_of_calls(counts.retrying, 'is', 'are')} being retried. "
            "See why with `manage.py raft scheduled --state retrying`",
        )
    if counts.overdue:
        yield Problem(
            WarningCode.OVERDUE_CALLS,
            f"{_number_of_calls(counts.overdue, 'is', 'are')} overdue by more than {OVERDUE_AFTER} s. See which with "
            "`manage.py raft scheduled --state overdue`, and what is running with `manage.py raft activity`",
        )
    for command, state in states.items():
        if state == "suspended":
            yield Problem(
                WarningCode.SCHEDULE_SUSPENDED,
                f"the schedule of {command} is suspended, because its call has ended the leader twice. Remove the "
                f"cause, and resume it with `manage.py raft scheduled --resume --schedule {command}`",
                failures={command: FailureGroup()},
            )
        elif state == "held_back":
            yield Problem(
                WarningCode.SCHEDULE_HELD_BACK,
                f"the schedule of {command} is held back, because the cluster's time was set back and no time runs "
                f"twice. Start it from the present with `manage.py raft scheduled --reset --schedule {command}`",
                failures={command: FailureGroup()},
            )


def paused_schedules(states: Mapping[str, State]) -> list[str]:
    return sorted(command for command, state in states.items() if state == "paused")


def schedule_times(record: Schedule, state: State, earlier: ScheduleTimes | None) -> ScheduleTimes:
    """Return when a schedule last succeeded and when it is due.

    The record has only the latest attempt, so after a failure the last success is taken from the `earlier` times.
    """
    if record.last_error:
        last_success_at, due_at = earlier.last_success_at if earlier else None, record.last_run_at
    else:
        last_success_at, due_at = record.last_run_at / 1e6 or None, record.next_at
    return ScheduleTimes(last_success_at=last_success_at, due_at=None if state == "paused" else due_at / 1e6)


def _number_of_calls(count: int, singular_verb: str, plural_verb: str) -> str:
    if count == 1:
        return f"1 scheduled call {singular_verb}"
    number = f"{count:,} or more" if count == MAX_COUNTED else f"{count:,}"
    return f"{number} scheduled calls {plural_verb}"
