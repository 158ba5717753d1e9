"""Chooses the default data directory, and recognizes the directories of installed packages."""

import json
import os
from pathlib import Path
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db.utils import load_backend

DEFAULT_NAME: Final = "raft"
RELEASE_DEPTH: Final = 3  # how many levels above the database's link a release's directory may be


class SeveralLogs(Exception):
    """Several releases have a log for one database. The message lists their directories."""


def is_installed(path: str | Path) -> bool:
    """Return whether `path` is among the installed packages, where an upgrade replaces everything."""
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(path).parts)


def default_data_dir(alias: str) -> Path:
    """Return `raft` beside the SQLite file of `alias` or, if there is none, in BASE_DIR or the working directory.

    Links to the file are followed, so that all releases of a project get the same path. Raises SeveralLogs.
    """
    if (file := sqlite_file(alias)) is None:
        return Path(getattr(settings, "BASE_DIR", None) or Path.cwd()) / DEFAULT_NAME
    file = file.parent.resolve() / file.name
    return _for_linked_database(file) if os.path.islink(file) else file.parent / DEFAULT_NAME


def sqlite_file(alias: str) -> Path | None:
    """Return the absolute NAME of `alias`, if that is the path of a SQLite file."""
    database = settings.DATABASES.get(alias, {})
    name = str(database.get("NAME") or ":memory:")
    if name != ":memory:" and not name.startswith("file:") and _is_sqlite(database.get("ENGINE", "")):
        return Path(name).absolute()
    return None


def _for_linked_database(link: Path) -> Path:
    """Return the directory that has the database's log, or that will get it (rule: linked database).

    raftlog 0.3.0 and earlier put it beside the link, in whichever release first used the database.
    """
    file = link.resolve()
    beside_link, beside_file = link.parent / DEFAULT_NAME, file.parent / DEFAULT_NAME
    if _has_cluster(beside_link) or _is_for_other_database(beside_file, file):
        return beside_link
    if _has_cluster(beside_file):
        return beside_file
    if earlier := _logs_of_other_releases(link):
        if len(earlier) > 1:
            raise SeveralLogs(", ".join(map(str, earlier)))
        return earlier[0]
    # The path must not change under running processes, even while a subcommand has moved the directory aside.
    is_in_use = os.path.lexists(beside_link) or any(link.parent.glob(f"{DEFAULT_NAME}.before-*"))
    return beside_link if is_in_use else beside_file


def _logs_of_other_releases(link: Path) -> list[Path]:
    """Return the data directories beside links to the same file, at the same place in neighbouring directories."""
    for release in link.parents[:RELEASE_DEPTH]:
        links = [other / link.relative_to(release) for other in release.parent.glob("*/")]
        directories = [other.parent / DEFAULT_NAME for other in links if _is_same_link(other, link)]
        if found := {directory.resolve() for directory in directories if _has_cluster(directory)}:
            return sorted(found)
    return []


def _is_same_link(other: Path, link: Path) -> bool:
    """Return whether both links have one target and one owner. Another user must not be able to supply a log."""
    try:
        return other.lstat().st_uid == link.lstat().st_uid and other.resolve() == link.resolve()
    except OSError:
        return False


def _has_cluster(directory: Path) -> bool:
    """Return whether the directory belongs to a cluster, unlike the one that a refused node leaves behind."""
    try:
        return bool(_last_line_as_json(directory / "metadata")["cluster_id"])
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError, ValueError, LookupError, TypeError:
        return True  # it is private or damaged, and must not be passed over


def _is_for_other_database(directory: Path, file: Path) -> bool:
    """Return whether the directory's log is applied to another file (rule: own database)."""
    try:
        locations = _last_line_as_json(directory / "database")
        return all((directory.resolve() / location).resolve() != file for location in locations)
    except OSError, ValueError, LookupError, TypeError:
        return False  # the node decides


def _last_line_as_json(path: Path) -> Any:
    """Read one of the small files that raft/log/data_directory.py lists."""
    return json.loads(path.read_bytes().splitlines()[-1])


def _is_sqlite(engine: str) -> bool:
    try:
        return bool(load_backend(engine).DatabaseWrapper.vendor == "sqlite")
    except ImproperlyConfigured:  # Django reports it when the database is used
        return False
