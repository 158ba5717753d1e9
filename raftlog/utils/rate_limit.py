"""A limit on the rate of I/O."""

from typing import Final

BURST: Final = 0.1  # the largest burst, in seconds at the full rate


class RateLimit:
    """A limit in bytes per second. Used by a single thread. `now` is monotonic time in seconds."""

    def __init__(self, bytes_per_second: float, now: float) -> None:
        self._rate = bytes_per_second
        # When the bytes so far would have arrived at exactly the permitted rate. Written by delay().
        self._paid_until = now

    def delay(self, size: int, now: float) -> float:
        """Count `size` more bytes, and return the seconds to wait in order to stay within the rate."""
        self._paid_until = max(self._paid_until, now - BURST) + size / self._rate
        return max(0.0, self._paid_until - now)
