"""Tells this host's processes whether its node has died, as opposed to running or having been stopped.

The node holds a lock on a file, which it removes when it is asked to stop. The kernel releases the lock of a process
that has ended, so an unlocked file shows a crash.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

RUNNING: Final = "running"


@contextmanager
def marked_as_running(directory: Path) -> Iterator[None]:
    """Keep a locked file in `directory` while the block runs, which shows that the node is running.

    The file remains if the block raises. If it cannot be made, as on a full disk, a crash looks like a stop.
    """
    path, new_path = directory / RUNNING, directory / f"{RUNNING}.new"
    with ExitStack() as opened:
        with suppress(OSError):
            path.unlink(missing_ok=True)
            fcntl.flock(opened.enter_context(new_path.open("wb")), fcntl.LOCK_EX)
            new_path.rename(path)  # so that it is never seen unlocked
        yield
        with suppress(OSError):
            path.unlink()


def has_node_died(directory: Path) -> bool:
    path = directory / RUNNING
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return path.exists()  # the node may have stopped since the file was opened
    except OSError:
        return False
