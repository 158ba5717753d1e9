"""Describes long durations and the errors of clocks, for events and the status."""

from typing import Final

_UNITS: Final = ((365.25 * 86_400, "years"), (86_400, "days"), (3_600, "hours"), (60, "minutes"))


def describe_clock_error(error: int) -> str:
    """Describe a clock that is off by `error` microseconds."""
    side = "ahead of" if error > 0 else "behind"
    return f"{format_duration(abs(error) / 1e6)} {side} the median of the voters' clocks"


def format_duration(seconds: float) -> str:
    size, unit = next(((size, unit) for size, unit in _UNITS if seconds >= 2 * size), (1, "seconds"))
    return f"{seconds / size:.0f} {unit}"
