"""Translates psycopg's adapters to the type OIDs of the server on which a statement runs.

A built-in type has the same OID everywhere, but each server assigns its own to the types of the project and of
extensions, such as hstore. psycopg finds an adapter by OID, so one that was registered with the OIDs of this host's
server would not match the results from the primary's.
"""

from typing import Any, Final, NamedTuple

import psycopg
from psycopg.adapt import AdaptersMap

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.sql.files import load_sql

FIRST_USER_OID: Final = 16_384  # lower OIDs belong to PostgreSQL's built-in objects

_SQL: Final = load_sql(__name__)


class _Oids(NamedTuple):
    oid: int
    array_oid: int


class TypeOids:
    """The OIDs that types have on one database session's server, which are looked up by name when first needed."""

    def __init__(self, cursor: psycopg.Cursor[Any]) -> None:
        self._cursor = cursor
        self._by_name: dict[str, _Oids] = {}

    def translate(self, adapters: AdaptersMap) -> AdaptersMap:
        """Return adapters with this server's OIDs. If no OID differs, that is the same object."""
        registered_oids = psycopg_internals.loader_oids(adapters)
        if max(registered_oids, default=0) < FIRST_USER_OID:
            return adapters

        new_oids: dict[int, int] = {}  # the OID in `adapters` -> the OID on this server
        for oid in registered_oids:
            registered = adapters.types.get(oid) if oid >= FIRST_USER_OID else None
            if registered is not None and (on_server := self._look_up(registered.name)):
                new_oids[registered.oid] = on_server.oid
                new_oids[registered.array_oid] = on_server.array_oid
        new_oids.pop(0, None)  # Django registers only the array type of citext, and leaves the other OID at 0
        if all(old == new for old, new in new_oids.items()):
            return adapters
        return psycopg_internals.renumber_adapters(adapters, new_oids)

    def forget(self) -> None:
        """Clear the cached OIDs.

        Call this after a schema change, which may have dropped a type and created it again.
        """
        self._by_name.clear()

    def _look_up(self, type_name: str) -> _Oids | None:
        if type_name not in self._by_name and (rows := query(self._cursor, _SQL["type_oids"], type_name)):
            self._by_name[type_name] = _Oids(*rows[-1])
        return self._by_name.get(type_name)
