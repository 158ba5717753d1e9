"""Identifies the PID namespace of this process.

The containers of one host share its database and often its host name, but each has its own process IDs.
"""

import functools
import os


def pid_namespace() -> int:
    """Return a number that is equal for processes that see the same process IDs. It is 0 on systems without /proc."""
    return _namespace_of(os.getpid())


@functools.lru_cache(maxsize=1)
def _namespace_of(own_pid: int) -> int:
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        return 0
