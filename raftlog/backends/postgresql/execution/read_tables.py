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
from raftlog.sql.files import load_sql

MAX_SCHEMAS: Final = 8  # tests may have several hosts in one process
# Listed among the names if an operator or a cast calls a function of the project, which any query may then do unseen.
_EVERY_QUERY: Final = ""

_SQL: Final = load_sql(__name__, is_replicated=IS_REPLICATED, every_query=_EVERY_QUERY)

_marks_by_version: dict[int, dict[str, int]] = {}  # Lease.schema_version -> the marks of each name


def marks_of_query(session: Session, info: StatementInfo, lease: Lease) -> int:
    """Return the marks of a query that is about to run in this host's `session`, outside a transaction."""
    if info.has_indirect_names:
        return EVERYTHING
    marks_by_name = _marks_by_version.get(lease.schema_version)
    if marks_by_name is None:
        if len(_marks_by_version) >= MAX_SCHEMAS:
            _marks_by_version.clear()
        marks_by_name = _load(session)
        _marks_by_version[lease.schema_version] = marks_by_name
    return marks_by_name.get(_EVERY_QUERY) or marks_of_names(info.words, marks_by_name)


def _load(session: Session) -> dict[str, int]:
    marks_by_name = {name: EVERYTHING for (name,) in query(session.cursor, _SQL["names_of_code"])}
    for schema, name, is_plain in query(session.cursor, _SQL["relations"]):
        marks = mark_of(session.schema.name(schema, name)) if is_plain else EVERYTHING
        marks_by_name[name] = marks_by_name.get(name, 0) | marks  # the search path decides among equal names
    return marks_by_name
