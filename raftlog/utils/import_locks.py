"""Keeps a fork from hanging in an import, such as a lazy one that another thread has begun.

Python locks each module while it is imported, and a child inherits the lock without the thread that would release it.
Only importlib's private table tells which modules are locked (docs/reference/patches.md).
"""

import importlib._bootstrap
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any, Final

# raftlog and what it imports lazily. A fork does not wait for an application's module, whose import may never end.
AWAITED_PACKAGES: Final = frozenset(
    {"OpenSSL", "cryptography", "ctypes", "django", "psutil", "psycopg", "raftlog", "twisted", "unittest"}
)
POLL_INTERVAL: Final = 0.005  # seconds
MAX_POLLS: Final = 2000  # the other thread may itself be waiting for a module that the forking thread imports

_module_locks: Final[dict[str, Any]] = importlib._bootstrap._module_locks  # type: ignore[attr-defined]


def wait_for_other_threads() -> None:
    """Wait until the imports of other threads have ended, so that the child inherits whole modules."""
    for _ in range(MAX_POLLS):
        if not any(_locked_by_others()):
            return
        time.sleep(POLL_INTERVAL)


def abandon_others() -> None:
    """Discard, in a forked child, the imports that other threads began after wait_for_other_threads().

    The child repeats them if it needs their modules.
    """
    for name in list(_locked_by_others()):
        del _module_locks[name]
        if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
            del sys.modules[name]


def _locked_by_others() -> Iterator[str]:
    for name, reference in _module_locks.copy().items():
        lock = reference()
        if lock and lock.count and lock.owner != threading.get_ident() and name.partition(".")[0] in AWAITED_PACKAGES:
            yield name
