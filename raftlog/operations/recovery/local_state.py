"""Finds what a project keeps on this host outside the replicated database, for `raft init` and `raft check-host`.

Code can write to any path, so this is a guess from the settings and from the files beside the database.
"""

import contextlib
import os
import re
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from django.apps import apps
from django.conf import settings as django_settings
from django.core.files.storage import FileSystemStorage, Storage, storages
from django.db import connections, models
from django.utils.module_loading import import_string

from raftlog.conf import Settings
from raftlog.conf.aliases import is_second_alias
from raftlog.conf.locations import is_installed

MAX_SHOWN: Final = 15  # names beside the database
MAX_DEPTH: Final = 6  # of dictionaries and lists in a setting
# The path of a cookie is in a URL.
_NAMES_A_DIRECTORY: Final = re.compile(r"(^|(?<!COOKIE)_)(DIR|DIRECTORY|FOLDER|LOCATION|PATH|ROOT)(_|$)", re.IGNORECASE)
_SQLITE_SUFFIXES: Final = (".db", ".sqlite", ".sqlite3")
# These have functions of their own below, or name only what belongs to each host anyway.
_CHECKED_OTHERWISE: Final = ("CACHES", "DATABASES", "LOGGING", "RAFTLOG", "STORAGES")
_IS_THIS_HOST: Final = re.compile(r"\b(localhost|127\.0\.0\.1|unix:)")
# What a deployment brings to every host.
_IS_CODE: Final = re.compile(
    r"\.(py|pyc|toml|cfg|ini|lock|md|rst)$|^(\.git.*|\..*_cache|__pycache__|node_modules|requirements.*|static|templates)$"
)
_MARKS_CODE: Final = ("__init__.py", "pyvenv.cfg", "manage.py")

IN_PROCESS_CACHES: Final = (
    "django.core.cache.backends.locmem.LocMemCache",
    "django.core.cache.backends.filebased.FileBasedCache",
)


def find_local_state(settings: Settings) -> list[str]:
    """Describe each thing that other hosts will not have. Raises OSError."""
    locations, media_root = _storage_locations(), local_media_root()
    named = {
        path: where
        for name, value in _other_settings().items()
        for path, where in _paths_in(value, name, name, MAX_DEPTH)
    }
    database = connections[settings.database]
    file = Path(database.settings_dict["NAME"]).absolute() if database.vendor == "sqlite" else None
    beside = sorted(file.parent.iterdir()) if file and file.parent.is_dir() else []
    found = [f"uploads in {media_root} (MEDIA_ROOT)"] if media_root and not is_media_shared() else []
    found += [f"files of the storage in {path}" for path in locations if not _is_in_media_root(path)]
    found += [
        f"files in {path} ({name})"
        for path, name in named.items()
        if path not in locations and _is_data(path, settings) and not (file and file.is_relative_to(path))
    ]
    listed = {*locations, *named}
    names = [
        path.name + "/" * path.is_dir()
        for path in beside
        if file and not path.name.startswith(file.name) and path not in listed and _is_data(path, settings)
    ]
    if file and names:
        more = f" and {len(names) - MAX_SHOWN} more" * (len(names) > MAX_SHOWN)
        found.append(f"files beside the database in {file.parent}: {', '.join(names[:MAX_SHOWN])}{more}")
    return [*found, *_local_services(settings)]


def local_media_root() -> str:
    """Return the absolute MEDIA_ROOT if a storage keeps files there, and otherwise ""."""
    return _absolute(django_settings.MEDIA_ROOT) if any(map(_is_in_media_root, _storage_locations())) else ""


def is_media_shared() -> bool:
    """Return whether the project has silenced W001, which says that all hosts mount the same MEDIA_ROOT."""
    return "raftlog.W001" in django_settings.SILENCED_SYSTEM_CHECKS


def _is_in_media_root(path: Path) -> bool:
    return bool(django_settings.MEDIA_ROOT) and path.is_relative_to(_absolute(django_settings.MEDIA_ROOT))


def _other_settings() -> dict[str, object]:
    """Return the settings that no other function checks. Django warns of reading a deprecated one, even its default."""
    names = [name for name in dir(django_settings) if name.isupper() and name not in _CHECKED_OTHERWISE]
    with warnings.catch_warnings(action="ignore"):
        return {name: getattr(django_settings, name) for name in names}


def _paths_in(value: object, key: str, where: str, depth: int) -> Iterator[tuple[Path, str]]:
    """Yield the directories and SQLite files that a setting names, each with its place, such as SEARCH['PATH']."""
    if isinstance(value, Mapping) and depth:
        for inner, each in value.items():
            yield from _paths_in(each, str(inner), f"{where}[{inner!r}]", depth - 1)
    elif isinstance(value, list | tuple) and depth:
        for position, each in enumerate(value):
            yield from _paths_in(each, key, f"{where}[{position}]", depth - 1)
    elif isinstance(value, str | os.PathLike) and os.path.isabs(value) and (path := Path(value)) != path.parent:
        is_directory = _NAMES_A_DIRECTORY.search(key) and os.path.isdir(path)
        if is_directory or (path.suffix in _SQLITE_SUFFIXES and os.path.isfile(path)):
            yield path, where


def _local_storages() -> Iterator[Storage]:
    """Yield each of STORAGES that is a FileSystemStorage. Others may be slow to create."""
    for alias, options in django_settings.STORAGES.items():
        with contextlib.suppress(Exception):  # Django reports the error when the storage is used
            if issubclass(import_string(options["BACKEND"]), FileSystemStorage):
                yield storages[alias]


def _storage_locations() -> list[Path]:
    fields = [field for model in apps.get_models() for field in model._meta.get_fields()]
    candidates = [*_local_storages(), *(field.storage for field in fields if isinstance(field, models.FileField))]
    return sorted(
        {
            Path(storage.location)
            for storage in candidates
            if isinstance(storage, FileSystemStorage)
            and storage.base_location
            and storage.location != _absolute(django_settings.STATIC_ROOT)
        }
    )


def _absolute(path: str | Path | None) -> str:
    return os.path.abspath(path) if path else ""


def _is_data(path: Path, settings: Settings) -> bool:
    """Return whether `path` is neither raftlog's, nor shared, nor part of the project's code."""
    data_dir = settings.data_dir.absolute()
    is_beside_log = path.parent.resolve() == data_dir.parent.resolve()
    if is_beside_log and re.fullmatch(rf"{re.escape(data_dir.name)}([-.].*)?", path.name):
        return False
    if str(path) == _absolute(django_settings.STATIC_ROOT):
        return False
    if is_media_shared() and _is_in_media_root(path):
        return False
    is_code = _IS_CODE.search(path.name) or any(os.path.exists(path / name) for name in _MARKS_CODE)
    return not (is_code or is_installed(path) or str(path) == _absolute(getattr(django_settings, "BASE_DIR", None)))


def _local_services(settings: Settings) -> Iterator[str]:
    for alias, cache in django_settings.CACHES.items():
        location = str(cache.get("LOCATION"))
        if cache.get("BACKEND") in IN_PROCESS_CACHES or os.path.isabs(location) or _IS_THIS_HOST.search(location):
            yield f"the cache {alias!r} ({cache['BACKEND'].rpartition('.')[2]})"
    if django_settings.SESSION_ENGINE.endswith(".file"):
        yield "sessions, which SESSION_ENGINE stores in files"
    for alias in connections.settings:
        if alias != settings.database and not is_second_alias(alias, settings.database):
            yield f"the database {alias!r}"
