"""Finds out whether the site would publish a backup, because its location is served or its ACL is public."""

import contextlib
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import Any, Final

from django.conf import DEFAULT_STORAGE_ALIAS, STATICFILES_STORAGE_ALIAS, settings
from django.core.files.storage import FileSystemStorage, InMemoryStorage, storages

HOW_TO_KEEP_PRIVATE: Final = (
    "Give the storage a location or bucket of its own, which nothing serves. To remove a public ACL, add "
    "'default_acl': None and 'object_parameters': {} to its OPTIONS"
)
_SERVED_ALIASES: Final = (DEFAULT_STORAGE_ALIAS, STATICFILES_STORAGE_ALIAS)


def why_path_is_published(path: str | Path) -> str:
    """Return for example "/srv/media/x is inside MEDIA_ROOT", or "" if no setting publishes `path`."""
    # A web server may follow a link out of its directory, so the path counts both as given and resolved.
    forms = {Path(path).absolute(), Path(path).resolve()}
    for name, directory in _published_directories():
        roots = {Path(directory).absolute(), Path(directory).resolve()}
        if any(form.is_relative_to(root) and ".." not in form.parts for form in forms for root in roots):
            return f"{path} is inside {name}"
    return ""


def why_storage_is_published(alias: str, cluster: str, storage: object = None) -> str:
    """Return why the site would publish the backups of `cluster` in a storage, or "" if it would not.

    An unknown alias gives "".

    A storage whose constructor fails, for example during an outage, is judged by its definition alone. Code that is
    about to write must therefore pass its own instance as `storage`.
    """
    if alias not in settings.STORAGES:
        return ""
    if storage is None:
        storage = _instance_or_options(alias)
    if isinstance(storage, InMemoryStorage):
        return ""
    if isinstance(storage, FileSystemStorage):
        return why_path_is_published(Path(storage.location, cluster))
    for public in _SERVED_ALIASES:
        if settings.STORAGES[alias] == settings.STORAGES.get(public):
            return f"it is the same storage as STORAGES[{public!r}]"
    return _why_acl_is_public(storage, cluster) or _why_prefix_is_served(storage, cluster)


def bucket_of(storage: object) -> tuple[str, str] | None:
    """Return the service and the name of an object store's bucket or container, or None for other storages."""
    name = getattr(storage, "bucket_name", None) or getattr(storage, "azure_container", None)
    service = getattr(storage, "endpoint_url", None) or getattr(storage, "account_name", None) or ""
    return (str(service).rstrip("/"), str(name)) if name else None


def _instance_or_options(alias: str) -> object:
    """Return an instance of the storage or, if it cannot be created, an object with its OPTIONS as attributes.

    Only an instance combines OPTIONS with class attributes and with settings such as AWS_DEFAULT_ACL.
    """
    definition: dict[str, Any] = settings.STORAGES.get(alias, {})
    try:
        return storages.create_storage(definition)
    except Exception:  # noqa: BLE001 - each backend has its own exceptions
        return SimpleNamespace(**definition.get("OPTIONS", {}))


def _why_acl_is_public(storage: Any, cluster: str) -> str:
    parameters = getattr(storage, "object_parameters", None) or {}
    with contextlib.suppress(Exception):  # only django-storages has this method, which a subclass may override
        parameters = dict(storage.get_object_parameters(f"{cluster}/snapshot.raftlog"))
    for name, value in parameters.items():
        is_public_grant = name.startswith("Grant") and "/groups/global/" in str(value)
        if is_public_grant or (name.lower() == "acl" and _is_public_acl(value)):
            return f"its object_parameters set {name} to {value!r}"
    acl = getattr(storage, "default_acl", None)
    if _is_public_acl(acl) and not {"ACL", "acl"} & parameters.keys():
        return f"its default_acl, which it may inherit from AWS_DEFAULT_ACL or GS_DEFAULT_ACL, is {acl!r}"
    return ""


def _is_public_acl(acl: object) -> bool:
    """Return whether an ACL lets outsiders read. An "authenticated" reader is any customer of the provider."""
    return str(acl).lower().startswith(("public", "authenticated"))


def _why_prefix_is_served(storage: object, cluster: str) -> str:
    if (root := _remote_root(storage)) is None:
        return ""
    for alias in _SERVED_ALIASES:
        served = _remote_root(_instance_or_options(alias))
        if served is not None and (root / cluster).is_relative_to(served):
            return f"it is inside the bucket or remote directory of STORAGES[{alias!r}]"
    return ""


def _remote_root(storage: Any) -> PurePosixPath | None:
    """Return the server and the prefix of a storage as one path, which may contain a password."""
    location = str(getattr(storage, "location", None) or "")
    if bucket := bucket_of(storage):
        return PurePosixPath(*bucket, location.strip("/"))
    if hasattr(storage, "host") and hasattr(storage, "root_path"):  # SFTP
        account = getattr(storage, "params", {})
        return PurePosixPath(f"{account.get('username')}@{storage.host}:{account.get('port', 22)}/{storage.root_path}")
    return PurePosixPath(location) if "://" in location else None


def _published_directories() -> Iterator[tuple[str, Any]]:
    for name in ("MEDIA_ROOT", "STATIC_ROOT", "WHITENOISE_ROOT"):
        if directory := getattr(settings, name, None):
            yield name, directory
    for entry in settings.STATICFILES_DIRS:
        yield "STATICFILES_DIRS", entry[1] if isinstance(entry, list | tuple) else entry
    for alias, definition in settings.STORAGES.items():
        options = definition.get("OPTIONS", {})
        has_url = alias in _SERVED_ALIASES or options.get("base_url")
        # A relative location may be a prefix in an object store.
        if has_url and Path(str(options.get("location"))).is_absolute():
            yield f"the location of STORAGES[{alias!r}]", options["location"]
