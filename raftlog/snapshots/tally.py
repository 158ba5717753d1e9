"""Metrics for the snapshots that this node created, pulled and installed: outcomes, bytes and seconds."""

import threading
from typing import Any, Final

STEPS: Final = ("make", "pull", "install")
DONE: Final = "done"
FAILED: Final = "failed"
GIVEN_UP: Final = "given_up"  # the snapshot was no longer needed
OUTCOMES: Final = (DONE, FAILED, GIVEN_UP)


class Tally:
    """A node's counters since it started. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # protects _steps, whose numbers only grow
        self._steps: dict[str, dict[str, Any]] = {
            step: dict.fromkeys(OUTCOMES, 0) | {"bytes": 0, "seconds": 0.0} for step in STEPS
        }

    def ended(self, step: str, outcome: str, seconds: float, size: int = 0) -> None:
        """Record the end of an attempt. `size` is the number of bytes not already counted by moved()."""
        with self._lock:
            counts = self._steps[step]
            counts[outcome] += 1
            counts["seconds"] += max(0.0, seconds)
            counts["bytes"] += size

    def moved(self, step: str, size: int) -> None:
        """Count bytes for an attempt that is still in progress."""
        with self._lock:
            self._steps[step]["bytes"] += size

    def as_data(self) -> dict[str, dict[str, Any]]:
        """Return the counters of each step: "done", "failed", "given_up", "bytes" and "seconds"."""
        with self._lock:
            return {step: dict(counts) for step, counts in self._steps.items()}
