"""The delay between hosts. Every server listens on NEAR, and other hosts reach it on FAR, through delay.c."""

import mmap
import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from benchmarks.processes import Processes

NEAR: Final = "127.0.0.1"
FAR: Final = "127.0.0.2"
_SHARED: Final = struct.Struct("3q")  # see delay.c


class Network:
    """Starts the proxy for these ports, at first without a delay. It is compiled once, to the path `program`."""

    def __init__(self, processes: Processes, program: Path, ports: Iterable[int]) -> None:
        if not program.exists():
            processes.run(["cc", "-O2", "-o", program, Path(__file__).with_name("delay.c")])
        path = processes.directory / "network"
        path.write_bytes(bytes(_SHARED.size))
        with path.open("r+b") as file:
            self._shared = mmap.mmap(file.fileno(), _SHARED.size)
        processes.start("proxy", [program, path, *ports])

    def set_round_trip(self, ms: float) -> None:
        struct.pack_into("q", self._shared, 0, int(ms * 1e6 / 2))

    def traffic(self) -> tuple[int, float]:
        """Return the number of messages so far, and the milliseconds by which they were late in total."""
        _, messages, lateness = _SHARED.unpack(self._shared)
        return messages, lateness / 1e6
