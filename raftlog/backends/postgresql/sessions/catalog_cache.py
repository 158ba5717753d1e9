"""The process's cache of what was read from each database's catalog, such as tables, views and functions.

By default, Django closes a connection after each request. All database sessions on one database therefore share a
Catalog, for as long as the version of its schema stays the same. Databases are identified by Session.database.

The cache needs no lock, because each change is one atomic operation on a dictionary.
"""

from typing import Final, NamedTuple

from raftlog.backends.postgresql.catalog.table_schema import Catalog
from raftlog.utils import clock

MAX_AGE: Final = 1.0  # seconds for which a query may be routed by an outdated list of views
MAX_DATABASES: Final = 16  # a test process uses many databases, so the cache is emptied when it has more than this


class CachedCatalog(NamedTuple):
    version: int  # of the schema
    catalog: Catalog
    confirmed_at: float  # by the monotonic clock, when the server last reported that version to a session


_catalogs: dict[str, CachedCatalog] = {}


def for_version(database: str, version: int) -> Catalog:
    """Return the catalog for the schema version that the server has just reported. A new version starts empty."""
    cached = _catalogs.get(database)
    catalog = cached.catalog if cached is not None and cached.version == version else Catalog()
    if len(_catalogs) > MAX_DATABASES:
        _catalogs.clear()
    _catalogs[database] = CachedCatalog(version, catalog, clock.monotonic())
    return catalog


def get_recent(database: str, max_age: float) -> CachedCatalog | None:
    """Return the cached catalog if the server has confirmed its version within the last `max_age` seconds."""
    cached = _catalogs.get(database)
    if cached is not None and clock.monotonic() - cached.confirmed_at < max_age:
        return cached
    return None


def version_without_functions(database: str) -> int | None:
    """Return the latest known version of the schema, if that is known to have no function that could change it."""
    cached = _catalogs.get(database)
    return cached.version if cached is not None and cached.catalog.lacks_functions else None


def discard(database: str) -> None:
    _catalogs.pop(database, None)
