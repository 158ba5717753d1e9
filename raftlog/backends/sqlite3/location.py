"""Where a SQLite database is. client.own_database.LocationModule documents the functions."""

import os
from pathlib import Path
from typing import Any


def locations_of(connection: Any, data_dir: Path) -> list[str]:
    """Return the file's path in three forms, so that one still holds after a directory has moved.

    NAME follows a link that gets another target, the real path outlives that link, and the path relative to the data
    directory moves with the project.
    """
    name = Path(connection.settings_dict["NAME"]).absolute()
    real = name.resolve()
    return list(dict.fromkeys([str(name), str(real), os.path.relpath(real, data_dir.resolve())]))


def is_at(connection: Any, data_dir: Path, locations: list[str]) -> bool:
    own = Path(connection.settings_dict["NAME"]).resolve()
    return any(_is_same_entry(own, (data_dir.resolve() / location).resolve()) for location in locations)


def _is_same_entry(first: Path, second: Path) -> bool:
    """Return whether two real paths name one entry of one directory, which may be mounted twice.

    The files themselves are not compared: a hard link has a WAL of its own, and the node may be replacing the file.
    """
    try:
        return first == second or (first.name == second.name and first.parent.samefile(second.parent))
    except OSError:
        return False
