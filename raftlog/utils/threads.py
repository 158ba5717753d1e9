"""Tells raftlog's own threads from the project's."""

import threading


def is_raftlogs(thread: threading.Thread) -> bool:
    """Return whether raftlog has started the thread, which its name shows."""
    return thread.name.startswith("raftlog-")
