"""The time that a server adds to its timeouts after it has observed a delay (rule: adaptive timeouts).

§5.6 requires broadcastTime ≪ electionTimeout, and broadcastTime includes a sync. A fixed timeout is therefore either
too short for a bad day, or too long for a failover on a good one.
"""

import enum
from dataclasses import dataclass
from typing import Final

MAX_EXTENSION: Final = 15.0  # seconds
HALF_LIFE: Final = 10.0  # seconds without a similar delay after which the extension is halved
HALVINGS: Final = 6  # after which it is 0


class Cause(enum.StrEnum):
    """Why a timeout was extended, or why an election was needed."""

    SLOW_DISK = "slow_disk"
    PAUSE = "pause"  # the process did not run, for example because of a CPU limit
    SILENCE = "silence"  # peers answered late or not at all
    LOST_CONNECTION = "lost_connection"


@dataclass(slots=True, eq=False)
class Extension:
    """The seconds that are added to a timeout, and their cause. The value rises at once, and falls in steps."""

    cause: Cause = Cause.SILENCE
    _seconds: float = 0.0
    _needed_at: float = 0.0

    def at(self, now: float) -> float:
        """Return the seconds to add to a timeout at the time `now`, from 0 to MAX_EXTENSION."""
        if not self._seconds:
            return 0.0
        halvings = max(int((now - self._needed_at) / HALF_LIFE), 0)
        return self._seconds / (1 << halvings) if halvings < HALVINGS else 0.0

    def for_slow_disks(self, now: float) -> float:
        """Return the seconds to add to a timeout at the time `now`, from 0 to MAX_EXTENSION."""
        return self.at(now) if self.cause is Cause.SLOW_DISK else 0.0

    def require(self, seconds: float, cause: Cause, now: float) -> None:
        current = self.at(now)
        if seconds > current / 2:
            self._seconds, self._needed_at = min(max(seconds, current), MAX_EXTENSION), now
            if cause is not Cause.SILENCE or not current:  # silence is also a symptom of the other causes
                self.cause = cause
