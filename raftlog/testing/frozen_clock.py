"""The wall clock of a test that runs commands inline. Times are microseconds since the epoch."""

import datetime
from contextlib import ExitStack

from django.core.exceptions import ImproperlyConfigured

from raftlog.testing import query_cache
from raftlog.utils import clock


class FrozenClock:
    """A context manager that stops this process's wall clock with time-machine."""

    def __enter__(self) -> FrozenClock:
        try:
            import time_machine  # noqa: PLC0415  (optional, and it imports pytest)
        except ImportError as error:
            raise ImproperlyConfigured(
                "raftlog's inline tests need time-machine, which is not installed. Install raftlog[testing]"
            ) from error

        # time-machine would also change the process's time zone for a datetime, and a float is not exact.
        self._seconds, self._microseconds = divmod(clock.wall_microseconds(), 1_000_000)
        self._entered = ExitStack()
        self._traveller = self._entered.enter_context(time_machine.travel(self._seconds, tick=False))
        self._entered.enter_context(query_cache.using_clock(time_machine.escape_hatch.time.time))
        self._travellers = time_machine.traveller_stack
        self.reset()
        return self

    def __exit__(self, *_: object) -> None:
        self._entered.close()

    def reset(self) -> None:
        """Go back to the time at which the clock was stopped."""
        self._traveller.move_to(self._seconds)
        self._traveller.shift(datetime.timedelta(microseconds=self._microseconds))

    def advance_to(self, time: int) -> None:
        """Move the clock to `time`, unless it is later already. Raises RuntimeError if the clock does not follow."""
        step = max(time - clock.wall_microseconds(), 0)
        # If the test uses time-machine too, only the innermost traveller has an effect.
        self._travellers[-1].shift(datetime.timedelta(microseconds=step))
        if clock.wall_microseconds() < time:
            raise RuntimeError("travel() cannot move a clock that another library has replaced. Use time-machine")
