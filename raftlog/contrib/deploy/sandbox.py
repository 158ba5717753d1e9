"""Finds the exceptions that this site needs from the systemd sandbox (templates/sandbox.service)."""

import os
import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from django.conf import settings as django_settings

from raftlog.conf import Settings
from raftlog.contrib.deploy.release_link import USUAL_NAME, find_link, through_link

READ_ONLY: Final = ("/usr", "/etc", "/boot", "/efi")  # under ProtectSystem=full
TEMPORARY: Final = ("/tmp", "/var/tmp")  # replaced under PrivateTmp=true
# The settings that can name a file or a directory that the site writes to.
SETTINGS_WITH_FILES: Final = (
    *("CACHES", "EMAIL_FILE_PATH", "FILE_UPLOAD_TEMP_DIR", "LOGGING"),
    *("MEDIA_ROOT", "SESSION_FILE_PATH", "STATIC_ROOT", "STORAGES"),
)
# Those that can name a socket, or a file that it only reads.
SETTINGS_WITH_SOCKETS: Final = ("CELERY_BROKER_URL", "CHANNEL_LAYERS", "DATABASES", "RAFTLOG")


def sandbox(settings: Settings) -> dict[str, Any]:
    """Return the template's context."""
    written = [str(Path.cwd()), str(settings.data_dir.absolute().parent), *_database_paths()]
    written += _paths_in([getattr(django_settings, name, None) for name in SETTINGS_WITH_FILES])
    shared = [*written, str(settings.socket_path), sys.executable]
    shared += _paths_in([getattr(django_settings, name, None) for name in SETTINGS_WITH_SOCKETS])
    has_session_files = django_settings.SESSION_ENGINE.endswith(".file") and not django_settings.SESSION_FILE_PATH
    # A file may be replaced or rotated, which changes its directory.
    directories = {os.path.dirname(path) if os.path.isfile(path) else path for path in written}
    link = find_link()
    if link and (link.path.name == USUAL_NAME or link.path.parent in link.release.parent.parents):
        # systemd resolves the paths when the service starts, and the node goes on to the neighbouring releases.
        directories.add(str(link.release.parent))
    writable = {through_link(path) for path in directories - set(READ_ONLY) if _is_in(path, READ_ONLY)}
    return {
        "has_private_tmp": not has_session_files and not any(_is_in(path, TEMPORARY) for path in shared),
        "writable_paths": sorted(writable),
    }


def _database_paths() -> Iterator[str]:
    for database in django_settings.DATABASES.values():
        if "sqlite" in database["ENGINE"] or "spatialite" in database["ENGINE"]:
            yield os.path.dirname(os.path.abspath(database["NAME"]))
            yield os.path.dirname(os.path.realpath(database["NAME"]))
        elif not database.get("HOST"):
            yield "/tmp"  # where PostgreSQL and MySQL put their sockets, unless they were built otherwise


def _paths_in(value: Any) -> Iterator[str]:
    """Yield the absolute paths in a setting, including those in URLs such as unix:///tmp/redis.sock."""
    if isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, (list, tuple)):
        for each in value:
            yield from _paths_in(each)
    elif isinstance(value, (str, os.PathLike)) and (found := re.fullmatch(r"(?:[\w+]+:(?://)?)?(/.*)", str(value))):
        yield found[1]


def _is_in(path: str, directories: tuple[str, ...]) -> bool:
    return any(Path(path).is_relative_to(directory) for directory in directories)
