"""Chooses the default data directory, and recognizes the directories of installed packages."""

from pathlib import Path

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db.utils import load_backend


def is_installed(path: str | Path) -> bool:
    """Return whether `path` is among the installed packages, where an upgrade replaces everything."""
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(path).parts)


def default_data_dir(alias: str) -> Path:
    """Return `raft` beside the SQLite file of `alias` or, if there is none, in BASE_DIR or the working directory."""
    database = settings.DATABASES.get(alias, {})
    name = str(database.get("NAME") or ":memory:")
    if name != ":memory:" and not name.startswith("file:") and _is_sqlite(database.get("ENGINE", "")):
        return Path(name).absolute().parent / "raft"
    return Path(getattr(settings, "BASE_DIR", None) or Path.cwd()) / "raft"


def _is_sqlite(engine: str) -> bool:
    try:
        return bool(load_backend(engine).DatabaseWrapper.vendor == "sqlite")
    except ImproperlyConfigured:  # Django reports it when the database is used
        return False
