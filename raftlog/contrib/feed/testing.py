"""Ends the thread of follow_changes() after each test (parts.py)."""

from raftlog.contrib.feed.follow import stop_following


def stop_background_work() -> None:
    stop_following()
