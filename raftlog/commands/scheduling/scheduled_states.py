"""The states of scheduled calls, as the status, the metrics, the admin and `raft scheduled` report them.

A call is either waiting or failed. A waiting call may also be retrying, overdue, or both. Times are microseconds since
the epoch.
"""

from typing import Final, NamedTuple

from django.db.models import Q, QuerySet

from raftlog.apply.metadata.tables import ScheduledCall

STATES: Final = ("waiting", "retrying", "overdue", "failed")
OVERDUE_AFTER: Final = 10  # seconds after its time. That is longer than a failover, or another call's default limit
MAX_COUNTED: Final = 1_000  # calls in each state
# The latest failure first, then the waiting calls as they are due. The table's indexes have this order.
ORDERING: Final = ("-failed_at", "run_after", "pk")


class StateCounts(NamedTuple):
    """The numbers of calls that need attention, each up to MAX_COUNTED."""

    failed: int = 0
    retrying: int = 0
    overdue: int = 0


def overdue_before(now: int) -> int:
    return now - OVERDUE_AFTER * 1_000_000


def in_state(calls: QuerySet[ScheduledCall], state: str, now: int) -> QuerySet[ScheduledCall]:
    conditions = {
        "waiting": Q(failed_at=0),
        "retrying": Q(failed_at=0, failed_attempts__gt=0),
        "overdue": Q(failed_at=0, run_after__lt=overdue_before(now)),
        "failed": Q(failed_at__gt=0),
    }
    return calls.filter(conditions[state])


def state_of(call: ScheduledCall, now: int) -> str:
    """Return the most urgent of the call's states."""
    if call.failed_at:
        return "failed"
    if call.run_after < overdue_before(now):
        return "overdue"
    return "retrying" if call.failed_attempts else "waiting"


def last_failed_at(alias: str) -> int:
    """Return the time of the latest failure among the failed calls, or 0."""
    return ScheduledCall.objects.using(alias).order_by(*ORDERING).values_list("failed_at", flat=True).first() or 0


def count_states(alias: str, now: int) -> StateCounts:
    calls = ScheduledCall.objects.using(alias)
    return StateCounts(*(in_state(calls, state, now)[:MAX_COUNTED].count() for state in StateCounts._fields))
