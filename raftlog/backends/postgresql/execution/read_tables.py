"""Tells from a query's text which tables it may read (rule: read leases). Any thread may call it."""

from __future__ import annotations

from typing import Final

from raftlog.backends.postgresql.capture.settings import query
from raftlog.backends.postgresql.schema.table_schema import IS_REPLICATED
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.statements import StatementInfo
from raftlog.client.freshness import marks_of_names
from raftlog.raft.server.lease_page import Lease
from raftlog.raft.server.table_marks import EVERYTHING, mark_of

MAX_SCHEMAS: Final = 8  # tests may have several hosts in one process
_EVERY_QUERY: Final = ""  # in place of a name

# Each of the project's relations, and whether a query of it reads only its own rows. The project's objects have OIDs
# from 16384. The system catalogs change only with a schema entry, which marks everything.
_RELATIONS: Final = rf"""
SELECT n.nspname, c.relname, {IS_REPLICATED} AND NOT (c.relrowsecurity OR c.relhassubclass) AND c.relname !~ '^raftlog_'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')"""
# The names through which a query may run code that reads any table: the project's functions and domains, and the
# built-in functions that run a query. A function behind an operator or a cast has no name in the text.
_CODE: Final = f"""
SELECT proname::text FROM pg_proc
WHERE oid >= 16384 AND pronamespace::regnamespace::text <> 'raftlog' OR proname ~ '_to_xml|^ts_(stat|rewrite)$'
UNION SELECT typname FROM pg_type WHERE oid >= 16384 AND typtype = 'd'
UNION SELECT '{_EVERY_QUERY}' FROM pg_proc p
WHERE p.oid >= 16384 AND p.oid IN (SELECT oprcode::oid FROM pg_operator UNION ALL SELECT castfunc FROM pg_cast)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e'))"""

_schemas: dict[int, dict[str, int]] = {}  # Lease.schema_version -> the marks of each name


def marks_of_query(session: Session, info: StatementInfo, lease: Lease) -> int:
    """Return the marks of a query that is about to run in this host's `session`, outside a transaction."""
    if info.has_indirect_names:
        return EVERYTHING
    marks_by_name = _schemas.get(lease.schema_version)
    if marks_by_name is None:
        if len(_schemas) >= MAX_SCHEMAS:
            _schemas.clear()
        marks_by_name = _schemas[lease.schema_version] = _load(session)
    return marks_by_name.get(_EVERY_QUERY) or marks_of_names(info.words, marks_by_name)


def _load(session: Session) -> dict[str, int]:
    marks_by_name = {name: EVERYTHING for (name,) in query(session.cursor, _CODE)}
    for schema, name, is_plain in query(session.cursor, _RELATIONS):
        marks = mark_of(session.schema.name(schema, name)) if is_plain else EVERYTHING
        marks_by_name[name] = marks_by_name.get(name, 0) | marks  # the search path decides among equal names
    return marks_by_name
