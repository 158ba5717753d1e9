"""The first argument of a command that is declared with `takes_context=True`."""

import datetime
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from django.conf import settings
from django.utils import timezone

from raftlog.client.actor import Actor
from raftlog.utils import clock

EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)

# The log time of the call that is running, or 0. runner.py sets this.
time_of_call: Final = ContextVar("raftlog_time_of_call", default=0)


def datetime_of(log_time: int) -> datetime.datetime:
    """Return a log time in the form of timezone.now(), which is the one that the project's DateTimeFields take."""
    moment = EPOCH + datetime.timedelta(microseconds=log_time)
    return moment if settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())


@dataclass(frozen=True, kw_only=True, slots=True)
class CommandContext:
    """What the leader knows about a call. To call a command directly, create one: `expire_holds(CommandContext())`.

    Attributes:
        command: The name of the command.
        term: The term of the leader that runs the call. The call takes effect in this term or not at all.
        log_time: `now`, in microseconds since the epoch.
        actor: Who has made the call, or None.
        due_at: The time of the schedule for which a periodic call runs, in the form of `now`. None in any other call.
    """

    command: str = ""
    term: int = 1
    log_time: int = field(default_factory=lambda: clock.wall_microseconds())
    actor: Actor | None = None
    due_at: datetime.datetime | None = None

    @property
    def now(self) -> datetime.datetime:
        """The cluster's time, read after the call reached the leader. It is in UTC, or naive and local without USE_TZ.

        Unlike `timezone.now()`, this time follows the clocks of a majority, so one host's wrong clock has no effect.
        """
        return datetime_of(self.log_time)
