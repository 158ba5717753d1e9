"""When to apply committed entries: at once, or together with those that come in a moment.

A transaction of the database costs several times what one more entry in it costs. So entries wait for others if that
delays no caller:

- No caller on this node waits for them: one batch every 10 ms.
- Some proposals of this node are committed, others still on their way: as long as the last batch took, at most 5 ms.

A single caller, or one that reads at an index, waits for nothing.
"""

from __future__ import annotations

from math import inf
from typing import Final

WITHOUT_CALLERS: Final = 0.010  # seconds between two batches that no caller waits for
LONGEST_REST: Final = 0.005  # seconds, even if the last batch took longer

NOW: Final = -inf


class ApplyPace:
    """Monitor: held, in every method. Times are monotonic seconds."""

    def __init__(self) -> None:
        # The most entries of one batch. 0: waiting for more saves nothing. The state-machine thread sets it once.
        self.max_entries = 0
        # When the last batch ended, and how long entries then wait for others. Changes: ended().
        self._ended_at = -inf
        self._rest = 0.0

    def ended(self, started_at: float, now: float) -> None:
        """The batch that began at `started_at` is applied."""
        self._ended_at = now
        self._rest = min(now - started_at, LONGEST_REST)

    def due_at(self, count: int, callers: int, *, is_awaited: bool) -> float:
        """When to apply the `count` entries that are committed.

        `callers`: proposals of this node without an outcome. `is_awaited`: a caller waits for just these entries.
        """
        # callers <= count: each caller's entry may be among these, so nobody gains by waiting.
        if is_awaited or count >= self.max_entries or 0 < callers <= count:
            return NOW
        return self._ended_at + (self._rest if callers else WITHOUT_CALLERS)
