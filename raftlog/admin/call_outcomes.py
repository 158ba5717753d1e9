"""Finds out what has become of the scheduled calls that a member of the staff has made due."""

from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from django.contrib import messages
from django.db.models import QuerySet

from raftlog.apply.failures import read_failure
from raftlog.apply.metadata.tables import Schedule, ScheduledCall
from raftlog.operations.membership.members import poll
from raftlog.utils.english import counted

TIMEOUT: Final = 3.0  # seconds that the request waits for the calls
MAX_FOLLOWED: Final = 500  # calls, because each key is a parameter of a query


class CallOutcomes(NamedTuple):
    succeeded: int
    errors: list[str]  # the class of each failed call's exception
    unfinished: int


def calls_that_will_run(selected: QuerySet[ScheduledCall]) -> list[int]:
    """Return the keys of the first MAX_FOLLOWED calls that run if these are made due.

    A schedule has only one waiting call, which runs instead of its failed one.
    """
    periodic = ScheduledCall.objects.using(selected.db).filter(due_at__isnull=False)
    waiting = periodic.filter(failed_at=0, command__in=selected.filter(due_at__isnull=False).values("command"))
    others = selected.exclude(due_at__isnull=False, command__in=waiting.values("command"))
    keys = [key for calls in (waiting, others) for key in calls.values_list("pk", flat=True)[:MAX_FOLLOWED]]
    return keys[:MAX_FOLLOWED]


def of_calls(alias: str, keys: list[int]) -> CallOutcomes:
    """Read the outcomes of these calls. A call that succeeds is deleted, and one that fails gets a failure."""
    failures = list(ScheduledCall.objects.using(alias).filter(pk__in=keys).values_list("failure", flat=True))
    errors = [read_failure(bytes(failure)).name for failure in failures if failure]
    return CallOutcomes(len(keys) - len(failures), errors, len(failures) - len(errors))


def of_schedules(alias: str, earlier_runs: dict[str, int]) -> CallOutcomes:
    """Read the outcomes of the schedules that have run since the time in `earlier_runs`, which is by command."""
    records: QuerySet[Schedule] = Schedule.objects.using(alias).filter(pk__in=earlier_runs)
    finished = [record for record in records if record.last_run_at != earlier_runs[record.command]]
    errors = [record.last_error for record in finished if record.last_error]
    return CallOutcomes(len(finished) - len(errors), errors, len(earlier_runs) - len(finished))


def wait_for(read: Callable[[], CallOutcomes]) -> CallOutcomes:
    """Return the outcomes once all calls have finished, or else after TIMEOUT."""
    poll(lambda: "unfinished" if read().unfinished else "", TIMEOUT)
    return read()


def sentences(outcomes: CallOutcomes) -> list[tuple[str, int]]:
    """Return a message and its level for each kind of outcome."""
    found = []
    if outcomes.succeeded:
        found.append((f"{counted(outcomes.succeeded, 'call', 'calls')} succeeded.", messages.SUCCESS))
    for name, count in Counter(outcomes.errors).items():
        found.append((f"{counted(count, 'call', 'calls')} failed with {name.rpartition('.')[2]}.", messages.ERROR))
    if outcomes.unfinished:
        calls = counted(outcomes.unfinished, "call is now due, but has", "calls are now due, but have")
        found.append((f"{calls} not finished yet. Reload the list to check.", messages.WARNING))
    return found
