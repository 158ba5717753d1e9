"""All of raftlog's exceptions.

Those of queries (database.py) subclass Django's. They are imported on first use (PEP 562), because the Raft packages
import the others (base.py) without Django.

Each docstring tells the code that catches the exception what happened. The code that raises it adds the remedy.
"""

import importlib
from typing import TYPE_CHECKING

from raftlog.exceptions.base import *  # noqa: F403
from raftlog.exceptions.base import RaftlogError

if TYPE_CHECKING:
    from raftlog.exceptions.database import *  # noqa: F403
else:

    def __getattr__(name):
        if name[:1].isupper():  # the import system asks for names such as __path__, also without Django
            found = getattr(importlib.import_module("raftlog.exceptions.database"), name, None)
            if isinstance(found, type) and issubclass(found, RaftlogError):
                return found
        raise AttributeError(f"module 'raftlog.exceptions' has no attribute {name!r}")
