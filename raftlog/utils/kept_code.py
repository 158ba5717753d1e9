"""Lets a node keep the release of raftlog that it started with, after an upgrade has replaced the package's files.

The node and its command workers import many modules on first use, which could otherwise mix two releases in a process.
Importing them all at the start would take far longer than reading their files.
"""

import os
import sys
from collections.abc import Mapping
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from typing import Any, Final, NamedTuple, override

_PACKAGE: Final = Path(__file__).parents[1]


class _File(NamedTuple):
    content: bytes
    mtime: float  # by which Python recognizes the bytecode of this content


_files: Final[dict[str, _File]] = {}  # by path; empty in any process but a node


def keep() -> None:
    """Read the modules that are not imported yet, and all SQL files, for the rest of this process."""
    imported = {module.__file__ for name, module in sys.modules.copy().items() if name.startswith("raftlog.")}
    for directory, _, names in os.walk(_PACKAGE):
        for name in names:
            if name.endswith((".py", ".sql")) and (path := os.path.join(directory, name)) not in imported:
                with open(path, "rb") as file:
                    _files[path] = _File(file.read(), os.fstat(file.fileno()).st_mtime)
    sys.meta_path.insert(0, _Finder())


def read(path: Path) -> bytes:
    """Return the content of one of the package's files, as it was when the node started."""
    return kept.content if (kept := _files.get(str(path))) else path.read_bytes()


class _Finder:
    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if not name.startswith("raftlog."):
            return None
        stem = os.path.join(_PACKAGE, *name.split(".")[1:])
        for path in (os.path.join(stem, "__init__.py"), f"{stem}.py"):
            if path in _files:
                return spec_from_file_location(name, path, loader=_Loader(name, path))  # type: ignore[arg-type]
        return None


class _Loader(SourceFileLoader):
    @override
    def get_data(self, path: str) -> bytes:
        return read(Path(path))

    @override
    def path_stats(self, path: str) -> Mapping[str, Any]:
        return {"mtime": _files[path].mtime, "size": len(_files[path].content)}
