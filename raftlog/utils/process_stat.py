"""Reads the state of a process or a thread from Linux's /proc.

Scripts without site-packages import this module, so it uses only the standard library.
"""

import os
from functools import partial
from typing import NamedTuple


class ProcessStat(NamedTuple):
    state: str  # the letter that `ps` shows
    parent: int
    group: int


def read_stat(pid: int | str, *, directory: int | None = None) -> ProcessStat | None:
    """Return the state, parent and group of a process, or None if it has ended or the system has no /proc.

    `directory` is a file descriptor of the directory that lists `pid`, if that is not /proc.
    """
    path = f"/proc/{pid}/stat" if directory is None else f"{pid}/stat"
    try:
        with open(path, "rb", opener=partial(os.open, dir_fd=directory)) as file:
            # These fields follow the program's name, which is in parentheses and may contain any character.
            state, parent, group = file.read().rpartition(b")")[2].split()[:3]
    except OSError, ValueError:
        return None
    return ProcessStat(state.decode(), int(parent), int(group))
