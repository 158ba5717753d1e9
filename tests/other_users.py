"""Runs part of a test as another user."""

import os

import pytest

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become other users")


def as_user(uid, gid, work):
    """Whether `work()` ends without a PermissionError in a child process of this user."""
    child = os.fork()
    if not child:
        code = 2
        try:
            os.setgroups([])
            os.setgid(gid)
            os.setuid(uid)
            work()
            code = 0
        except PermissionError:
            code = 1
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, 1), "it failed otherwise"
    return code == 0
