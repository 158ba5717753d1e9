"""Every duration of the public API is a number of seconds or a timedelta. Inside raftlog it is a number."""

from datetime import timedelta
from typing import Any, overload


@overload
def in_seconds(duration: float | timedelta) -> float: ...
@overload
def in_seconds(duration: float | timedelta | None) -> float | None: ...
def in_seconds(duration: Any) -> Any:
    """Convert a timedelta to seconds.

    Any other value is returned as it is, because only the caller knows the limits that its error must name.
    """
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
