"""The times that a cron expression names in a time zone. Times are microseconds since the epoch.

cronsim matches the fields against the wall clock. Its own handling of zones is not used, because cronsim 2.9 returns
past times during a repeated hour, and misses times where the clock changes by half an hour, as on Lord Howe Island.
"""

import bisect
import datetime
import functools
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from raftlog.commands.context import EPOCH
from raftlog.utils import clock

HORIZON_YEARS: Final = 50  # 29 February takes up to 40 years to fall on a given weekday
_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_MINUTE: Final = datetime.timedelta(minutes=1)
_DAY: Final = datetime.timedelta(days=1)
NEVER: Final = (datetime.datetime(9000, 1, 1, tzinfo=datetime.UTC) - EPOCH) // _MICROSECOND


class Cron:
    """An expression of five fields, in a zone. Immutable. Raises ValueError with a clause that says what is wrong."""

    def __init__(self, expression: str, time_zone: str) -> None:
        fields = expression.split()
        if len(fields) != 5:
            raise ValueError(f"{expression!r} does not have the five fields minute, hour, day, month and weekday")
        self.expression, self.time_zone = " ".join(fields), time_zone
        try:
            self._zone = ZoneInfo(time_zone)
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise ValueError(f"the time zone {time_zone!r} is unknown") from None
        try:
            is_hourly = len(CronSim(self.expression, EPOCH).hours) == 24
        except CronSimError as error:
            raise ValueError(f"{expression!r} is invalid ({str(error).lower()})") from None
        # Debian's cron tells the two kinds of jobs apart by the asterisk.
        self._has_fixed_times = not (is_hourly or fields[0].startswith("*") or fields[1].startswith("*"))
        if self.next_after(clock.wall_microseconds()) == NEVER:
            raise ValueError(f"{expression!r} is never due in {time_zone}")

    def next_after(self, time: int) -> int:
        """Return the first due time after `time`, or NEVER."""
        moment = EPOCH + time * _MICROSECOND
        # If the clock is about to be set back, times that it has shown already come again.
        offset = min(self._offset_at(moment), self._offset_at(moment + _DAY))
        earliest = NEVER
        for wall_time in CronSim(self.expression, (moment + offset).replace(tzinfo=None)):
            times = self._times_of(wall_time)
            earliest = min([earliest, *(each for each in times if each > time)])
            if (times and times[0] > time) or wall_time.year > moment.year + HORIZON_YEARS:
                break
        return earliest

    def latest_between(self, after: int, until: int) -> int | None:
        """Return the last due time that is later than `after`, and not later than `until`."""
        starts = range(after, until, 1_000_000)
        count = bisect.bisect_right(starts, until, key=self.next_after)
        return self.next_after(starts[count - 1]) if count else None

    def _times_of(self, wall_time: datetime.datetime) -> list[int]:
        """Return when a job is due for a time on the wall clock, which may show that time once, twice or never."""
        if not self._has_fixed_times:
            return self._passes(wall_time)
        while not (passes := self._passes(wall_time)):
            wall_time += _MINUTE
        return passes[:1]

    def _passes(self, wall_time: datetime.datetime) -> list[int]:
        moments = {wall_time.replace(tzinfo=self._zone, fold=fold).astimezone(datetime.UTC) for fold in (0, 1)}
        real = [each for each in moments if each.astimezone(self._zone).replace(tzinfo=None) == wall_time]
        return sorted((each - EPOCH) // _MICROSECOND for each in real)

    def _offset_at(self, moment: datetime.datetime) -> datetime.timedelta:
        return moment.astimezone(self._zone).utcoffset() or datetime.timedelta()


parse_cron = functools.cache(Cron)
