"""Finds out whether the project's files still are those that this process has loaded.

A scan costs one os.stat() for each file. Only a file whose status has changed is read, so that a deployment which
writes the same content again, or is undone, counts as no change.
"""

import os
import stat
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from blake3 import blake3
from django.apps import apps
from django.conf import settings

from raftlog.client.loaded_release import settings_file
from raftlog.conf.locations import is_installed
from raftlog.utils import clock

# All files in these directories count, because Django keeps what it has read from them.
_CACHED_DIRECTORIES: Final = ("templates", "jinja2", "locale")
_MISSING: Final = b"missing"
_UNKNOWN: Final = b"unknown"

type _Status = tuple[int, int, int] | None  # the inode, size and modification time, or None for a missing file


class ProjectChange(NamedTuple):
    """How the project differs from what was loaded."""

    path: str  # the file or link that has changed last
    changed_at: float  # Unix time
    contents: frozenset[tuple[str, bytes]]  # equal for two scans if nothing has changed between them


class _ChangeTime(NamedTuple):
    """When a path has changed. Exact times outrank the others.

    The time of a removal is only known from its directory, which changes again when the web server writes bytecode or
    a script deletes a former release. The release would then seem later than the web process that has loaded it.
    """

    is_exact: bool
    at: float  # Unix time
    path: str


class ProjectFiles:
    """The files as they were when this object was created. Thread-safe.

    Args:
        files: See watched_files().
        links: Paths that may pass through a link such as `current`, each with the real path that was loaded.
        loaded_at: The Unix time at which loading began. Of a file that has changed since, any version may be loaded.
    """

    def __init__(self, files: Iterable[str], links: dict[str, str], loaded_at: float) -> None:
        self._links = links
        self._loaded_at = loaded_at
        self._lock = threading.Lock()  # held during a scan, which changes the fields below
        self._latest = {path: (_status_of(path), _digest_of(path)) for path in set(files)}
        self._loaded = {path: digest for path, (_, digest) in self._latest.items()}
        times = _times_of_writing(self._latest)
        self._loaded |= {path: _UNKNOWN for path, time in times.items() if time > loaded_at}
        # The Unix time from which a process that loads the project gets these same files.
        self.written_at = max([0.0, *times.values(), *(_changed_at(link) for link in _links_in(links))])
        # Each changed file's digest, and when it got that content. A later `touch` or `chown` is no further change.
        self._changed: dict[str, tuple[bytes, _ChangeTime]] = {}
        self._change: ProjectChange | None = None
        self._scanned_at = -inf

    def change(self, max_age: float) -> ProjectChange | None:
        """Return how the project has changed, if at all. Scans again if the last scan is older than `max_age`."""
        with self._lock:
            if clock.monotonic() - self._scanned_at >= max_age:
                self._change = self._scan()
                self._scanned_at = clock.monotonic()
            return self._change

    def _scan(self) -> ProjectChange | None:
        for path, (known_status, digest) in self._latest.items():
            if (status := _status_of(path)) != known_status:
                digest = _digest_of(path)
                self._latest[path] = status, digest
            if digest == self._loaded[path]:
                self._changed.pop(path, None)
            elif path not in self._changed or self._changed[path][0] != digest:
                self._changed[path] = digest, self._time_of_change(path)
        contents = {(path, digest) for path, (digest, _) in self._changed.items()}
        times = [time for _, time in self._changed.values()]
        for path, loaded in self._links.items():
            if (target := os.path.realpath(path)) != loaded:
                contents.add((path, os.fsencode(target)))
                links = _links_in([path])
                times += [_ChangeTime(bool(links), _changed_at(link), link) for link in links or [path]]
        if not contents:
            return None
        latest = max(times)
        return ProjectChange(latest.path, latest.at, frozenset(contents))

    def _time_of_change(self, path: str) -> _ChangeTime:
        written_at = _written_at(path)
        is_exact = written_at > self._loaded_at
        return _ChangeTime(is_exact, written_at if is_exact else _changed_at(path), path)


def watched_files() -> Iterator[str]:
    """Yield the files that can decide what a command does, and the directories in which a new file can add one.

    These are the modules that are loaded, and the project's other modules and templates, which a command may load
    later. Migrations don't count, because a command runs none.
    """
    for name, module in sys.modules.copy().items():
        path = getattr(module, "__dict__", {}).get("__file__")
        parts = name.split(".")
        is_watched = parts[0] not in sys.stdlib_module_names and "migrations" not in parts
        if is_watched and isinstance(path, str) and os.path.isabs(path):
            yield path
    own_apps = [app for app in apps.get_app_configs() if _is_of_project(app.name, app.path)]
    for app in own_apps:
        yield from _package_files(app.path)  # it need not have an __init__.py
        yield os.path.join(app.path, "commands.py")
        yield os.path.join(app.path, "commands")
    roots = {_root_of(app.name, app.path) for app in own_apps}
    if (path := settings_file()) and _is_of_project(settings.SETTINGS_MODULE, path):
        roots.add(_root_of(settings.SETTINGS_MODULE, path.removesuffix("/__init__.py")))
        yield from (str(directory / ".env") for directory in Path(path).parents[:3])
    for root in roots:
        yield from _package_files(root)
    # A directory that contains one of these has logs, uploads or the database, which must not even be opened.
    with_data = [Path(path).resolve() for path in (*roots, ".", settings.MEDIA_ROOT or ".")]
    for engine in settings.TEMPLATES:
        for directory in engine.get("DIRS", ()):
            if not any(path.is_relative_to(Path(directory).resolve()) for path in with_data):
                yield from _all_files(os.path.abspath(directory))


def _is_of_project(module: str, path: str) -> bool:
    return not is_installed(path) and module.partition(".")[0] != "raftlog"


def _root_of(module: str, path: str) -> str:
    """Return the directory from which the module's top-level package is imported."""
    parents = Path(path).absolute().parents
    return str(parents[min(module.count("."), len(parents) - 1)])


def _package_files(directory: str) -> Iterator[str]:
    """Yield the modules in a directory and its packages. Other subdirectories may have any number of uploads."""
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.endswith(".py"):
                yield entry.path
            elif entry.name in _CACHED_DIRECTORIES:
                yield from _all_files(entry.path)
            elif entry.name != "migrations" and os.path.exists(os.path.join(entry.path, "__init__.py")):
                yield from _package_files(entry.path)


def _all_files(directory: str) -> Iterator[str]:
    for parent, subdirectories, names in os.walk(directory):
        subdirectories[:] = [name for name in subdirectories if not name.startswith((".", "__", "node_modules"))]
        yield from (os.path.join(parent, name) for name in names if not name.startswith("."))


def _status_of(path: str) -> _Status:
    """Return the file's inode, size and modification time, or None if they cannot be read.

    The change time is left out, because uv changes it whenever it links a file into another environment.
    """
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def _digest_of(path: str) -> bytes:
    """Return a digest of a file's content, or of the names of a directory's modules and packages."""
    try:
        mode = os.stat(path).st_mode
        if stat.S_ISDIR(mode):
            return blake3(ascii(_module_names(path)).encode()).digest(16)
        # A password manager may provide .env as a named pipe, which would block.
        return blake3(Path(path).read_bytes()).digest(16) if stat.S_ISREG(mode) else _MISSING
    except OSError:
        return _MISSING


def _module_names(directory: str) -> list[str]:
    """Return the sorted names in the directory that could be Python modules or packages. Raises OSError."""
    names = {name for name in os.listdir(directory) if name.removesuffix(".py").isidentifier()}
    return sorted(names - {"__pycache__"})


def _written_at(path: str) -> float:
    """Return when a file, the target of its link or a directory's latest module was written, or 0 if it is missing."""
    try:
        if os.path.isdir(path):
            return max((_written_at(os.path.join(path, name)) for name in _module_names(path)), default=0.0)
        return max(os.lstat(path).st_ctime, os.stat(path).st_ctime)
    except OSError:
        return 0.0


def _changed_at(path: str) -> float:
    """Return when a file was last written or, if it is missing, removed. rsync and tar cannot set this time back."""
    try:
        return os.lstat(path).st_ctime
    except OSError:
        return _changed_at(parent) if (parent := os.path.dirname(path)) != path else 0.0


def _times_of_writing(paths: Iterable[str]) -> dict[str, float]:
    """Return when each of the project's own files was written, unless that is in the future, by another clock."""
    times = {path: _written_at(path) for path in paths if os.path.isfile(path) and not is_installed(path)}
    now = clock.wall_seconds()
    return {path: time for path, time in times.items() if time <= now}


def _links_in(paths: Iterable[str]) -> list[str]:
    return [str(each) for path in paths for each in (Path(path), *Path(path).parents) if each.is_symlink()]
