"""Ties processes to their parents with Linux's prctl(2). On other systems, these functions do nothing.

Scripts without site-packages import this module, so it uses only the standard library.
"""

import ctypes
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def signal_at_parents_end(number: int) -> None:
    """Get this signal when the thread that started this process ends.

    Unlike a thread that watches the parent, this works while C code holds the interpreter's lock.
    """
    _prctl(_PR_SET_PDEATHSIG, number)


def adopt_orphans(is_on: bool) -> None:
    """Become the parent of each descendant whose own parent ends."""
    _prctl(_PR_SET_CHILD_SUBREAPER, is_on)


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value))
