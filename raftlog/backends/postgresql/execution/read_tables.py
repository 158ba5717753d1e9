"""Tells from a query's text which tables it may read (rule: read leases). Any thread may call it."""

from typing import Final, NamedTuple

from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import IS_REPLICATED
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.statements import ReadInfo
from raftlog.client.freshness import marks_of_names
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.table_marks import EVERYTHING, mark_of
from raftlog.sql.files import load_sql

MAX_SCHEMAS: Final = 8  # tests may have several hosts in one process
# Listed among the names if an operator or a cast calls a function of the project, which any query may then do unseen.
_EVERY_QUERY: Final = ""

_SQL: Final = load_sql(__name__, is_replicated=IS_REPLICATED, every_query=_EVERY_QUERY)


class _Names(NamedTuple):
    """The names in one version of the schema."""

    marks: dict[str, int]  # of the project's relations and code, and of the system's relations
    built_in: frozenset[str]  # what else may stand before a parenthesis


_names_by_version: dict[int, _Names] = {}  # by ReadLease.schema_version


def marks_of_query(session: Session, info: ReadInfo, lease: ReadLease) -> int:
    """Return the marks of a query that is about to run in this host's `session`, outside a transaction."""
    if info.has_indirect_names:
        return EVERYTHING
    names = _names_by_version.get(lease.schema_version)
    if names is None:
        if len(_names_by_version) >= MAX_SCHEMAS:
            _names_by_version.clear()
        names = _names_by_version[lease.schema_version] = _load(session)
    relations = info.relations - info.calls  # a function in FROM is among both
    functions = info.calls - names.built_in
    # Another program may have created a view or a function since, without an entry.
    if any(name not in names.marks for name in relations | functions):
        return EVERYTHING
    return names.marks.get(_EVERY_QUERY) or marks_of_names(info.words, names.marks)


def _load(session: Session) -> _Names:
    marks_by_name = {name: 0 for (name,) in query(session.cursor, _SQL["system_relations"])}
    marks_by_name |= {name: EVERYTHING for (name,) in query(session.cursor, _SQL["names_of_code"])}
    for schema, name, is_plain in query(session.cursor, _SQL["relations"]):
        marks = mark_of(session.schema.name(schema, name)) if is_plain else EVERYTHING
        marks_by_name[name] = marks_by_name.get(name, 0) | marks  # the search path decides among equal names
    return _Names(marks_by_name, frozenset(name for (name,) in query(session.cursor, _SQL["built_in"])))
