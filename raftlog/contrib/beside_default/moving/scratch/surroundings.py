"""Keeps the worker's migrations away from the live site's files and caches.

A migration that converts or deletes uploads, or that clears a cache, was meant to run once. This guards against such an
accident. It is not a sandbox.
"""

import logging
import os
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.conf import settings
from django.core.cache.backends.db import DatabaseCache
from django.test.utils import override_settings
from django.utils.module_loading import import_string

from raftlog.contrib.beside_default.moving.scratch.databases import OutsideScratch

_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
# Python's audit events that change a file -> the positions of the paths among their arguments.
_CHANGED_PATHS: Final = {
    "open": (0,),
    "os.chmod": (0,),
    "os.chown": (0,),
    "os.link": (1,),
    "os.mkdir": (0,),
    "os.remove": (0,),
    "os.rename": (0, 1),
    "os.rmdir": (0,),
    "os.symlink": (1,),
    "os.truncate": (0,),
    "shutil.rmtree": (0,),
}


def confine_to(directory: Path) -> None:
    """Keep uploads and temporary files in the directory, and write nowhere else, for the rest of this process."""
    tempfile.tempdir = str(directory)
    sys.dont_write_bytecode = True
    logging.disable()  # a handler may open a file, or report an error of the site
    storages = {
        alias: {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": directory / alias}}
        for alias in settings.STORAGES
        if alias != "staticfiles"
    }
    override_settings(
        MEDIA_ROOT=str(directory / "default"),
        STORAGES=settings.STORAGES | storages,
        CACHES={alias: _private_cache(alias, cache) for alias, cache in settings.CACHES.items()},
    ).enable()
    sys.addaudithook(partial(_refuse_other_files, directory.resolve()))


def _private_cache(alias: str, cache: dict[str, Any]) -> dict[str, Any]:
    if issubclass(import_string(cache["BACKEND"]), DatabaseCache):  # its table is in a scratch database
        return cache
    return {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": alias}


def _refuse_other_files(directory: Path, event: str, arguments: tuple[Any, ...]) -> None:
    if event not in _CHANGED_PATHS or _needs_no_check(event, arguments):
        return
    for position in _CHANGED_PATHS[event]:
        if isinstance(arguments[position], int):  # the file is open already
            continue
        path = Path(os.fsdecode(arguments[position])).absolute()
        if not (path.resolve().is_relative_to(directory) or path.is_char_device()):
            raise OutsideScratch(f"would change {path}")


def _needs_no_check(event: str, arguments: tuple[Any, ...]) -> bool:
    if event == "open":
        return not arguments[2] & _WRITING
    if event == "os.mkdir":
        return os.path.isdir(arguments[0])
    # rmtree() names each file relative to an open directory, and has passed the check as a whole.
    return event in ("os.remove", "os.rmdir") and arguments[1] not in (None, -1)
