"""Shows the permissions that a file gets when the umask removes none."""

import contextlib
import os
import stat


@contextlib.contextmanager
def no_umask():
    previous = os.umask(0)
    try:
        yield
    finally:
        os.umask(previous)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)
