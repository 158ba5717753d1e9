"""The replicated logs that logs.py compares. Each module starts three servers, and provides a Target for the leader."""

from collections.abc import Callable
from typing import Protocol

from raftlog.testing.processes import free_ports

# Writes a value under a key, and waits until it is committed. Raises an error if that is not certain.
Put = Callable[[str, bytes], object]


class Target(Protocol):
    """The address of a running system, which is pickled and sent to worker processes.

    It may also have `pipeline(seconds, size)`, which keeps many puts outstanding and returns how many were committed.
    """

    def connect(self) -> Put:
        """Return a client for one thread."""


def addresses() -> tuple[dict[str, str], dict[str, str]]:
    """Return the address of each server for clients, and its address for the other servers."""
    found = [f"127.0.0.1:{port}" for port in free_ports(6)]
    return dict(zip("abc", found[:3], strict=True)), dict(zip("abc", found[3:], strict=True))
