"""The systems that are measured. Each has a file, which starts real processes and connects clients to them."""

from __future__ import annotations

import importlib
import pkgutil
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol, runtime_checkable


class Client(Protocol):
    """A client of a system, for one thread."""

    def put(self, key: str, value: bytes) -> None:
        """Write a value, and wait until it is committed. Raises an error if that is not certain."""

    def get(self, key: str) -> bytes | None:
        """Read a value linearizably. None if there is no such key."""

    def close(self) -> None: ...


class Target(Protocol):
    """The addresses of a running system. It is pickled and sent to worker processes, which connect to it."""

    def connect(self) -> Client: ...


@runtime_checkable
class Pipelines(Protocol):
    """A target that can have many puts unanswered at once."""

    def pipeline(self, seconds: float, size: int, key: str) -> int:
        """Put for `seconds`, wait for all answers, and return how many puts were acknowledged."""


class System(Protocol):
    @property
    def name(self) -> str:
        """The name of the system in the rows."""

    @property
    def durability(self) -> str:
        """The meaning of an acknowledgement, such as "fsync on a majority" or "no fsync"."""

    def versions(self) -> dict[str, str]:
        """Name -> version of its servers and clients, as far as they are installed."""

    def missing(self) -> str:
        """The reason why it cannot be measured on this machine. "" if it can."""

    def start(self, directory: Path, nodes: int) -> AbstractContextManager[Target]:
        """Run its processes inside the block, with their files in `directory`."""


def find() -> dict[str, System]:
    """Name -> system, out of the list SYSTEMS of each module in this package."""
    found: dict[str, System] = {}
    for module in pkgutil.iter_modules(__path__):
        for system in getattr(importlib.import_module(f"{__name__}.{module.name}"), "SYSTEMS", ()):
            found[system.name] = system
    return found
