"""Makes raftlog fail if another library has renamed something undocumented that raftlog relies on.

Reading a missing attribute raises by itself. But assigning to it does not, an overriding method is simply never called,
and an attribute that is set only at times appears never to be set. docs/reference/patches.md lists what is affected.
"""

import re
import sys
from pathlib import Path
from types import ModuleType
from typing import Final

LIBRARIES: Final = ("asgiref", "autobahn", "daphne", "django", "twisted")


def require(owner: type | ModuleType, *names: str) -> None:
    """Raise RuntimeError unless each name is an attribute of `owner`, or one that the module of `owner` uses."""
    for name in names:
        if not hasattr(owner, name):
            require_use(owner, name)


def require_use(owner: type | ModuleType, name: str) -> None:
    """Raise RuntimeError unless the module of `owner` uses this attribute, for example by setting it on an instance.

    This reads the module's file, because another package may have replaced the loaded functions, as New Relic does. An
    installation without source files is not checked.
    """
    _require_in_source(owner, name, rf"\.{name}\b")


def require_key(owner: type | ModuleType, name: str) -> None:
    """Raise RuntimeError unless the module of `owner` uses this dictionary key. See require_use()."""
    _require_in_source(owner, name, f"[\"']{name}[\"']")


def _require_in_source(owner: type | ModuleType, name: str, pattern: str) -> None:
    module = _library_module(owner) if isinstance(owner, type) else owner
    source = Path(module.__file__ or "")
    if source.suffix == ".py" and source.is_file() and not re.search(pattern.encode(), source.read_bytes()):
        package = module.__name__.partition(".")[0]
        library = "Python" if package in sys.stdlib_module_names else package
        version = sys.version.split()[0] if library == "Python" else sys.modules[package].__version__
        raise RuntimeError(
            f"raftlog relies on {name!r}, which {module.__name__} lacks in {library} {version}. Upgrade raftlog, or "
            f"install a release of {library} that was tested with this release of raftlog"
        )


def _library_module(owner: type) -> ModuleType:
    """Return the module of the library's own class, which another package may have replaced with a subclass."""
    original = next((base for base in owner.__mro__ if base.__module__.partition(".")[0] in LIBRARIES), owner)
    return sys.modules[original.__module__]
