"""Finds out whether the site would publish a backup, because it serves the directory or storage that holds it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from django.conf import DEFAULT_STORAGE_ALIAS, STATICFILES_STORAGE_ALIAS, settings
from django.core.files.storage import FileSystemStorage, InMemoryStorage
from django.utils.module_loading import import_string


def why_path_is_published(path: str | Path) -> str:
    """Return for example "/srv/media/x is inside MEDIA_ROOT", or "" if no setting publishes `path`."""
    # A web server may follow a link out of its directory, so the path counts both as given and resolved.
    forms = {Path(path).absolute(), Path(path).resolve()}
    for name, directory in _published_directories():
        roots = {Path(directory).absolute(), Path(directory).resolve()}
        if any(form.is_relative_to(root) and ".." not in form.parts for form in forms for root in roots):
            return f"{path} is inside {name}"
    return ""


def why_storage_is_published(alias: str, cluster: str) -> str:
    """Like why_path_is_published(), for the backups of `cluster` in a storage. An unknown alias gives ""."""
    definition = settings.STORAGES.get(alias, {})
    try:
        backend = import_string(definition.get("BACKEND", ""))
        if issubclass(backend, FileSystemStorage):
            return why_path_is_published(Path(backend(**definition.get("OPTIONS", {})).location, cluster))
    except (ImportError, TypeError):  # the definition is wrong, so nothing can be stored there
        return ""
    for public in (DEFAULT_STORAGE_ALIAS, STATICFILES_STORAGE_ALIAS):
        if backend is not InMemoryStorage and definition == settings.STORAGES.get(public):
            return f"it is the same storage as STORAGES[{public!r}]"
    return ""


def _published_directories() -> Iterator[tuple[str, Any]]:
    for name in ("MEDIA_ROOT", "STATIC_ROOT", "WHITENOISE_ROOT"):
        if directory := getattr(settings, name, None):
            yield name, directory
    for entry in settings.STATICFILES_DIRS:
        yield "STATICFILES_DIRS", entry[1] if isinstance(entry, list | tuple) else entry
    for alias, definition in settings.STORAGES.items():
        options = definition.get("OPTIONS", {})
        has_url = alias in (DEFAULT_STORAGE_ALIAS, STATICFILES_STORAGE_ALIAS) or options.get("base_url")
        # A relative location may be a prefix in an object store.
        if has_url and Path(str(options.get("location"))).is_absolute():
            yield f"the location of STORAGES[{alias!r}]", options["location"]
