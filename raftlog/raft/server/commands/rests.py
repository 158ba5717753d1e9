"""Rests the scheduled calls of a command that keeps waiting in vain (rule: resting commands).

Monitor: held, in every method.
"""

from math import inf
from typing import Final

REST_FACTOR: Final = 5  # times the duration of the failed attempt


class Rests:
    def __init__(self) -> None:
        # The commands whose latest attempt has failed transiently, and until when each of them rests.
        self._until: dict[str, float] = {}

    def note_attempt(self, command: str, seconds: float, now: float, *, has_failed: bool) -> None:
        """Begin a rest at the second transient failure in a row, and at each further one."""
        if not has_failed:
            self._until.pop(command, None)
        else:
            self._until[command] = now + REST_FACTOR * seconds if command in self._until else -inf

    def is_resting(self, command: str, now: float) -> bool:
        return now < self._until.get(command, -inf)
