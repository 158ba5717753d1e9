"""Finds out whether a deployment could delete the data directory, for `raft check-host` and `raft deploy`."""

import os
from collections.abc import Iterator
from pathlib import Path

from django.conf import settings as django_settings

from raftlog.conf import Settings
from raftlog.conf.locations import DEFAULT_NAME, RELEASE_DEPTH, sqlite_file
from raftlog.utils import program


def data_dir_warning(settings: Settings) -> str:
    """Return a warning if DATA_DIR is among the project's files, and otherwise ""."""
    directory = settings.data_dir.resolve()
    for project in _project_directories(settings):
        if directory.is_relative_to(project) and not _is_on_volume(directory, project):
            return (
                f"DATA_DIR ({directory}) is inside the project ({project}), where `rsync --delete`, `git clean` or a "
                "new directory for each release would lose the log. In production, stop the node, move it out of the "
                "project, and set RAFTLOG['DATA_DIR'] or RAFTLOG_DATA_DIR to its new path."
            )
    return ""


def _project_directories(settings: Settings) -> Iterator[Path]:
    """Yield the real paths of the directories that hold this release, or the earlier one that has the log."""
    if base := getattr(django_settings, "BASE_DIR", None):
        yield Path(base).resolve()
    file = sqlite_file(settings.database)
    if not (base or file) and settings.data_dir == Path.cwd() / DEFAULT_NAME:
        yield Path.cwd()
    if (script := Path(program.argv()[-1])).name == program.DEFAULT:
        yield script.parent.resolve()
    for parent in settings.data_dir.resolve().parents[:RELEASE_DEPTH]:
        if os.path.isfile(parent / program.DEFAULT) or (file and os.path.islink(parent / file.name)):
            yield parent


def _is_on_volume(directory: Path, project: Path) -> bool:
    """Return whether the directory is in a volume that is mounted inside the project, as in a container."""
    return any(os.path.ismount(path) for path in (directory, *directory.parents) if project in path.parents)
