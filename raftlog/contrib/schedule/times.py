"""When a job is due: `Cron` by the wall clock of a time zone, `Every` so many seconds. Moments are aware, in UTC.

Both classes are immutable, so any thread may use them.
The method after() gives the first due time after a moment. last() gives the last due time up to a moment.
"""

from __future__ import annotations

import datetime
import functools
import zoneinfo
from collections.abc import Iterator
from typing import Final

from cronsim import CronSim, CronSimError

UTC: Final = datetime.UTC
EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=UTC)
SECOND: Final = datetime.timedelta(seconds=1)
CHANGE: Final = datetime.timedelta(hours=3)  # more than clocks are ever set back in autumn
SHORTEST_INTERVAL: Final = 1.0  # seconds
NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}


class Cron:
    """The due times of a cron expression, by the wall clock of the named time zone, as in Debian's cron.

    Raises ValueError for an expression that cannot be read or is never due, and for an unknown time zone.
    """

    def __init__(self, expression: str, timezone: str = "UTC") -> None:
        self.expression = expression
        self.timezone = timezone
        try:
            self._zone = zoneinfo.ZoneInfo(timezone)
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise ValueError(
                f"{timezone!r} is no time zone that this host knows ({error}): use a name such as Europe/Berlin"
            ) from None
        # The ticker asks for the same next time again and again, until it has come.
        self.after = functools.lru_cache(maxsize=8)(self._after)
        try:
            self.after(EPOCH)
        except CronSimError as error:
            raise ValueError(
                f"{expression!r} is no cron expression ({error}): write minute hour day month weekday, "
                f"or {', '.join(NICKNAMES)}"
            ) from None

    def __str__(self) -> str:
        return self.expression if self.timezone == "UTC" else f"{self.expression} ({self.timezone})"

    def _after(self, moment: datetime.datetime) -> datetime.datetime:
        return self._first(due for due in self._walk(moment) if due > moment)

    def last(self, moment: datetime.datetime) -> datetime.datetime:
        # The walk back begins after `moment`: in the hour that comes twice, cronsim looks at the wall clock alone.
        return self._first(due for due in self._walk(moment + CHANGE + SECOND, reverse=True) if due <= moment)

    def _walk(self, start: datetime.datetime, *, reverse: bool = False) -> Iterator[datetime.datetime]:
        expression = NICKNAMES.get(self.expression.strip().lower(), self.expression)
        for due in CronSim(expression, start.astimezone(self._zone), reverse=reverse):
            yield due.astimezone(UTC)

    def _first(self, found: Iterator[datetime.datetime]) -> datetime.datetime:
        for due in found:
            return due
        raise ValueError(f"{self.expression!r} is never due: no year has such a day. Correct day or month")


class Every:
    """Every so many seconds, counted from 1970 in UTC, so that all nodes agree without asking. Raises ValueError."""

    def __init__(self, seconds: float) -> None:
        if isinstance(seconds, datetime.timedelta):
            seconds = seconds.total_seconds()
        if not isinstance(seconds, (int, float)) or not SHORTEST_INTERVAL <= seconds <= 366 * 86_400:
            raise ValueError(f"every is {seconds!r}; give {SHORTEST_INTERVAL:g} to {366 * 86_400} seconds")
        self._step = datetime.timedelta(seconds=seconds)

    def __str__(self) -> str:
        return f"every {self._step.total_seconds():g} s"

    def after(self, moment: datetime.datetime) -> datetime.datetime:
        return self.last(moment) + self._step

    def last(self, moment: datetime.datetime) -> datetime.datetime:
        return EPOCH + (moment - EPOCH) // self._step * self._step
