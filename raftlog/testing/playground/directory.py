"""The directory that has all of a playground's files, for as long as the playground runs."""

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from django.core.management.base import CommandError

NAME: Final = "raft-playground"
_GITIGNORE: Final = "# Made by `manage.py raft playground`, which deletes this directory.\n*\n"


@contextmanager
def own_directory() -> Iterator[Path]:
    """Lock the directory, clear what a killed playground has left there, and delete it at the end."""
    directory = Path(NAME).absolute()
    directory.mkdir(mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        _lock(descriptor, directory)
        _clear(directory)
        try:
            yield directory
        finally:
            _clear(directory)  # the mark goes last, in case this process is killed meanwhile
            shutil.rmtree(directory)
    finally:
        os.close(descriptor)


def _lock(descriptor: int, directory: Path) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise CommandError(f"A playground is already running in {directory}. Use it, or stop it first.") from None


def _clear(directory: Path) -> None:
    """Leave only the file that marks the directory as a playground's."""
    mark = directory / ".gitignore"
    if any(directory.iterdir()) and not (mark.is_file() and mark.read_text() == _GITIGNORE):
        raise CommandError(f"{directory} was not made by a playground, which would delete it. Move it away.")
    if not mark.exists():
        mark.write_text(_GITIGNORE)
    for path in set(directory.iterdir()) - {mark}:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
