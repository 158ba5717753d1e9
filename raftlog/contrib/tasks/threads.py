"""Tells raftlog's threads and those of a pool from the others."""

import threading
import traceback
from types import FrameType
from typing import Final

POOL_LOOP: Final = ("concurrent.futures.thread", "_worker")


def is_raftlogs(thread: threading.Thread) -> bool:
    return thread.name.startswith("raftlog-")


def functions_on_stack(frame: FrameType | None) -> list[tuple[str | None, str]]:
    """Return the module and the name of each function that a thread is running, the innermost first."""
    stack = traceback.walk_stack(frame) if frame else ()
    return [(each.f_globals.get("__name__"), each.f_code.co_name) for each, _ in stack]
