"""GeoDjango's PostGIS backend, on top of raftlog's PostgreSQL backend (see derived.py).

PostGIS needs nothing else. CREATE EXTENSION is a schema statement, and spatial_ref_sys is replicated like any table.
"""

from typing import Any, override

from django.contrib.gis.db.backends.postgis import base as stock
from psycopg.types import TypeInfo

from raftlog.backends.postgresql import base
from raftlog.utils import staleness

_TYPES = "SELECT name, t.oid, t.typarray FROM unnest(%s::text[]) AS name JOIN pg_type t ON t.oid = to_regtype(name)"


class DatabaseWrapper(stock.DatabaseWrapper, base.DatabaseWrapper):
    """One thread's connection to the replicated database of this host."""

    _type_infos: dict[str, dict[str, TypeInfo | None]]  # by type and alias

    @override
    def register_geometry_adapters(self, pg_connection: Any, clear_caches: bool = False) -> None:
        """Register the adapters for PostGIS's types on a connection.

        The types are looked up for each connection, because installing a snapshot gives them other OIDs.
        """
        names = list(self._type_infos)
        with staleness.local_reads():
            rows = pg_connection.execute(_TYPES, [names]).fetchall()
        found = {name: TypeInfo(name, oid, array_oid, regtype=name, delimiter=":") for name, oid, array_oid in rows}
        self._type_infos = {name: {self.alias: found.get(name)} for name in names}
        super().register_geometry_adapters(pg_connection)
