"""Tells the threads of a pool from the others, by the functions that they are running."""

import traceback
from types import FrameType
from typing import Final

POOL_LOOP: Final = ("concurrent.futures.thread", "_worker")


def functions_on_stack(frame: FrameType | None) -> list[tuple[str | None, str]]:
    """Return the module and the name of each function that a thread is running, the innermost first."""
    stack = traceback.walk_stack(frame) if frame else ()
    return [(each.f_globals.get("__name__"), each.f_code.co_name) for each, _ in stack]
