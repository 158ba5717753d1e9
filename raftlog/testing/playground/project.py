"""Reads the project's real settings: what a playground takes from them, and which services it cannot replace.

Nothing here connects to a service, because the settings may be production's.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from django.apps import apps
from django.conf import settings
from django.core.cache.backends.db import DatabaseCache
from django.core.cache.backends.dummy import DummyCache
from django.core.cache.backends.locmem import LocMemCache
from django.core.files.storage import DefaultStorage, FileSystemStorage, InMemoryStorage
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import FileField
from django.utils.module_loading import import_string

from raftlog import conf
from raftlog.conf.aliases import is_second_alias

_KEPT_KEYS: Final = ("DATABASE", "COMMAND_MIDDLEWARE", "BACKUP_STORAGE")  # settings.py replaces that storage
_TASK_QUEUES: Final = ("CELERY_BROKER_URL", "DRAMATIQ_BROKER", "HUEY", "Q_CLUSTER", "RQ_QUEUES")
_LOCAL_CACHES: Final = (DatabaseCache, DummyCache, LocMemCache)


def kept_options() -> dict[str, Any]:
    """Return the keys of RAFTLOG that the nodes take over. A number or a boolean can be neither a host nor a secret."""
    given = conf.given_settings()
    return {key: value for key, value in given.items() if key in _KEPT_KEYS or isinstance(value, int | float)}


def replicated_alias() -> str:
    return str(kept_options().get("DATABASE", DEFAULT_DB_ALIAS))


def sqlite_aliases() -> list[str]:
    return [alias for alias in connections if connections[alias].vendor == "sqlite"]


def first_aliases() -> dict[str, str]:
    """Map each SQLite alias to the first one for the same database, beginning with the replicated alias."""
    aliases = [replicated_alias(), *sqlite_aliases()]
    return {alias: next(each for each in aliases if each == alias or is_second_alias(alias, each)) for alias in aliases}


def file_of(alias: str) -> Path:
    name = str(connections[alias].settings_dict["NAME"])
    return Path(unquote(urlsplit(name).path) if name.startswith("file:") else name).absolute()


def copy_database(source: Path, copy: Path) -> None:
    """Copy a database that may be in use, or do nothing if it does not exist yet."""
    if not source.is_file():
        return
    # A read-only connection would leave a new WAL file behind. Any other would move an old one into the database.
    mode = "ro" if Path(f"{source}-wal").exists() else "rw"
    with (
        closing(sqlite3.Connection(f"{source.as_uri()}?mode={mode}", uri=True)) as original,
        closing(sqlite3.Connection(copy)) as target,
    ):
        original.backup(target)


def real_services() -> Iterator[str]:
    """Name each database, shared cache, storage and task queue that the nodes would really use."""
    for alias in connections:
        if connections[alias].vendor not in ("sqlite", "unknown"):  # the latter is an empty `default`
            yield f"DATABASES[{alias!r}]"
    for alias, cache in settings.CACHES.items():
        if not _is_one_of(cache["BACKEND"], _LOCAL_CACHES):
            yield f"CACHES[{alias!r}]"
    yield from _storages()
    yield from (name for name in _TASK_QUEUES if getattr(settings, name, None))


def _storages() -> Iterator[str]:
    """Yield a description of each file storage that the nodes would really use.

    A directory that is still empty counts too, because the real site may receive an upload at any time.
    """
    replaced = ("staticfiles", kept_options().get("BACKUP_STORAGE"))
    fields = [each for model in apps.get_models() for each in model._meta.local_fields if isinstance(each, FileField)]
    uses_default = any(issubclass(type(field.storage), DefaultStorage) for field in fields)
    for alias, storage in settings.STORAGES.items():
        if alias in replaced or _is_one_of(storage["BACKEND"], (InMemoryStorage,)):
            continue
        if not _is_one_of(storage["BACKEND"], (FileSystemStorage,)):
            yield f"STORAGES[{alias!r}]"
        elif (location := storage.get("OPTIONS", {}).get("location") or settings.MEDIA_ROOT) or uses_default:
            yield f"files in {Path(location).absolute()} (STORAGES[{alias!r}])"
    for field in fields:
        if not issubclass(type(field.storage), (DefaultStorage, InMemoryStorage)):
            yield f"the storage of {field}"


def _is_one_of(backend: str, kinds: tuple[type, ...]) -> bool:
    try:
        return issubclass(import_string(backend), kinds)
    except ImportError:
        return False
