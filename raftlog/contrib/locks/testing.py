"""Ends this process's leases after each test (parts.py)."""

from raftlog.contrib.locks.api import abandon_all


def stop_background_work() -> None:
    abandon_all()
