"""Reads a table's definitions from PostgreSQL's catalog. raftlog's own triggers are left out."""

import re
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, DatabaseError, ProgrammingError, connections

from raftlog.apply.administration import administration_of
from raftlog.contrib.beside_default.moving.definitions.definition import Definition, Importance
from raftlog.contrib.beside_default.moving.location import CONNECT_TIMEOUT
from raftlog.contrib.beside_default.moving.tables import fetch, quoted
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
_QUERIES: Final = ("columns", "indexes", "constraints", "code", "access", "storage", "dependents")


def read(alias: str, table: str) -> list[Definition]:
    rows = [row for name in _QUERIES for row in fetch(alias, _SQL[name], [quoted(alias, table)])]
    return [_definition(*row) for row in rows]


def _definition(kind: str, name: str, text: str, importance: str, columns: Any, create: Any, drop: Any) -> Definition:
    create_sql, drop_sql = (tuple(filter(None, statements or ())) for statements in (create, drop))
    is_deferred = any(sql.endswith(" INITIALLY DEFERRED") for sql in create_sql)
    return Definition(kind, name, text, Importance(importance), tuple(columns or ()), create_sql, drop_sql, is_deferred)


def of_any_new_table(alias: str) -> list[Definition]:
    """Return the default privileges and the publications that a table gets when it is created. This needs no node."""
    if alias == DEFAULT_DB_ALIAS:
        return [Definition(*row) for row in fetch(alias, _SQL["of_any_new_table"])]
    try:
        with administration_of(connections[alias]).querying(connect_timeout=CONNECT_TIMEOUT) as query:
            return [Definition(*row) for row in query(_SQL["of_any_new_table"])]
    except DatabaseError:  # the database may not have been created yet
        return []


def type_text(alias: str, db_type: str) -> str | None:
    """Return the text that read() gives to the type of a column that was declared with `db_type`.

    Return None if that is not just a type, as with a custom field's "serial" or "text COLLATE …".
    """
    try:
        text: str | None = fetch(alias, _SQL["type_text"], [db_type])[0][0]
    except ProgrammingError:
        return None
    return text


def size_text(db_type: str) -> str:
    """Return the text that read() gives to the size of such a column, such as "10,2"."""
    found = re.search(r"\((.*)\)", db_type)
    return found[1].replace(" ", "").lower() if found else ""


def hides_rows(alias: str, table: str) -> bool:
    """Return whether row security applies to the role that Django uses."""
    return bool(fetch(alias, "SELECT row_security_active(%s)", [quoted(alias, table)])[0][0])
