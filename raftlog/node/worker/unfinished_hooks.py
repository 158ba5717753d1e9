"""A file in which a worker lists the commands whose hooks have not ended (rule: unfinished hooks).

The node reads it to decide whether to wait before killing the worker, and to name what was lost. A message would not
do, because the node does not listen to a worker that it has replaced.
"""

import contextlib
import os
import tempfile
from collections.abc import Iterable
from typing import Final

from raftlog.utils.memory_files import create_memory_file

_MAX_BYTES: Final = 64 << 10
_END: Final = b"\0"  # what follows is left over from a longer list


def create() -> int:
    """Return the descriptor of an empty file without a name. Raises OSError."""
    # A container may have no writable temporary directory.
    if (descriptor := create_memory_file("raftlog-hooks")) is not None:
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def write(descriptor: int, commands: Iterable[str]) -> None:
    with contextlib.suppress(OSError):  # the hooks must run even if they cannot be listed
        os.pwrite(descriptor, "\n".join(commands).encode() + _END, 0)


def read(descriptor: int) -> list[str]:
    listed, _, _ = os.pread(descriptor, _MAX_BYTES, 0).partition(_END)
    return listed.decode(errors="replace").splitlines()
