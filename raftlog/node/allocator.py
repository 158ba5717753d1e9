"""Reduces memory use by limiting the number of heaps (arenas) of the C library's allocator.

glibc gives each of the first threads its own heap, and never releases the memory that a heap has used. A node has
about thirty threads, which would waste 20 to 30 MiB. Two heaps are enough because a thread that allocates usually
holds the GIL.
"""

import ctypes
import os
from typing import Final

HEAPS: Final = 2
_M_ARENA_MAX: Final = -8  # of mallopt(3)


def use_few_heaps() -> bool:
    """Limit the number of the allocator's heaps, and return whether that has worked.

    Call this before any thread starts. It returns False without glibc, or if MALLOC_ARENA_MAX is already set.
    """
    if "MALLOC_ARENA_MAX" in os.environ:
        return False
    library = ctypes.CDLL(None)
    if not hasattr(library, "gnu_get_libc_version"):
        return False
    return bool(library.mallopt(_M_ARENA_MAX, HEAPS))
