"""Files that exist only in memory and have no name, which processes share by passing their descriptors."""

import os
import sys
from typing import Final
lazy import ctypes  # only a node needs it

_MFD_CLOEXEC: Final = 1


def create_memory_file(label: str) -> int | None:
    """Return the descriptor of an empty file, or None if this system has no such files. Raises OSError.

    This calls the C library, because some builds of Python for Linux, such as conda's, lack os.memfd_create().
    """
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None) if sys.platform == "linux" else None
    if create is None:
        return None
    if (descriptor := int(create(label.encode(), _MFD_CLOEXEC))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
