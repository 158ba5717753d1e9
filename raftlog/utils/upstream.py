"""Makes raftlog fail if another library has renamed something undocumented that raftlog relies on.

Reading a missing attribute raises by itself. But assigning to it does not, an overriding method is simply never called,
and an attribute that is set only at times appears never to be set. docs/reference/patches.md lists what is affected.
"""

from __future__ import annotations

import inspect
import sys
from types import FunctionType, ModuleType


def require(owner: type | ModuleType, *names: str) -> None:
    """Raise RuntimeError unless each name is an attribute of `owner`, or one that the functions of `owner` use."""
    for name in names:
        if not hasattr(owner, name):
            require_use(owner, name)


def require_use(owner: type | ModuleType, name: str) -> None:
    """Raise RuntimeError unless one of the functions that `owner` itself defines uses this attribute."""
    if name not in _names_in_functions(owner):
        path = f"{owner.__module__}.{owner.__name__}" if isinstance(owner, type) else owner.__name__
        package = path.partition(".")[0]
        raise RuntimeError(
            f"raftlog relies on {name!r}, which {path} lacks in {package} {sys.modules[package].__version__}. "
            f"Upgrade raftlog, or install a release of {package} that was tested with this release of raftlog"
        )


def _names_in_functions(owner: type | ModuleType) -> set[str]:
    """The attributes of an instance appear only here, because methods assign them."""
    names: set[str] = set()
    for member in list(vars(owner).values()):
        if type(member) is FunctionType:  # isinstance() would evaluate a lazy object
            names.update(member.__code__.co_names)
            if type(original := inspect.unwrap(member)) is FunctionType:  # a tracing library may have wrapped it
                names.update(original.__code__.co_names)
    return names
