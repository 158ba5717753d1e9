"""Refuses what cannot work on Windows, which lacks the node's Unix sockets, file locks and fork().

A project must still load there, so that its developers can work on whatever uses only a stock database. Every module
that a project imports therefore loads without these features, and each way to the node, the replicated database or the
data directory calls require_unix() first.
"""

import sys
from typing import Final

from django.core.management.base import CommandError

IS_WINDOWS: Final = sys.platform == "win32"
USE_WSL: Final = (
    "raftlog's node and replicated database do not run on Windows, so run this in WSL (Windows Subsystem for Linux)."
)


class UnsupportedPlatform(CommandError):
    """raftlog cannot run on this operating system.

    Management commands print this error without a traceback. It is not a RaftlogError, because callers retry those.
    """


def require_unix() -> None:
    """Raise UnsupportedPlatform on Windows."""
    if IS_WINDOWS:
        raise UnsupportedPlatform(USE_WSL)
