"""Measures this process and its descendants, which do not include PostgreSQL's server. Requires Linux."""

import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from benchmarks.processes import family

SAMPLE_INTERVAL: Final = 0.2  # seconds


class Meter:
    """Measures time, disk traffic and memory. read() covers the time since the last begin()."""

    def __init__(self) -> None:
        self.begin()
        threading.Thread(target=self._sample_memory, daemon=True).start()

    def begin(self) -> None:
        self._memory = 0.0
        self._before = _totals()

    def read(self) -> dict[str, float]:
        """Return the seconds, the MB that were read and written, and the most private MB that a process had."""
        return {name: value - self._before[name] for name, value in _totals().items()} | {"memory": self._memory}

    def _sample_memory(self) -> None:
        while True:
            self._memory = max(self._memory, max(_of_each_process("status", "RssAnon")) * 1024 / 1e6)
            time.sleep(SAMPLE_INTERVAL)


def _totals() -> dict[str, float]:
    return {
        "seconds": time.monotonic(),
        "read": sum(_of_each_process("io", "rchar")) / 1e6,
        "written": sum(_of_each_process("io", "wchar")) / 1e6,
    }


def _of_each_process(file: str, field: str) -> list[int]:
    values = []
    for pid in family(os.getpid()):
        with suppress(OSError, IndexError):  # it has ended
            values.append(int(Path(f"/proc/{pid}/{file}").read_text().partition(f"{field}:")[2].split()[0]))
    return values
