"""Changes to a table that has no model any more, for which the schema editor has no methods."""

import re
from typing import Any, Final

from django.db import transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from raftlog.utils.upstream import require

require(BaseDatabaseSchemaEditor, "sql_rename_table", "sql_delete_fk")

# A foreign key as Django's schema editor writes it on SQLite. The group is the target table.
_REFERENCE: Final = re.compile(r' REFERENCES "([^"]+)" \("[^"]+"\)[A-Z ]* DEFERRABLE INITIALLY DEFERRED')


def rename_table(connection: Any, table: str, name: str) -> None:
    """Unlike the schema editor, this also works inside a transaction on SQLite."""
    names = {"old_table": connection.ops.quote_name(table), "new_table": connection.ops.quote_name(name)}
    with connection.cursor() as cursor:
        cursor.execute(connection.SchemaEditorClass.sql_rename_table % names)


def drop_foreign_keys(connection: Any, table: str, *, except_to: set[str]) -> None:
    """Drop the table's foreign key constraints, except those to these tables."""
    quote = connection.ops.quote_name
    with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
        if connection.vendor == "sqlite":
            _drop_on_sqlite(cursor, table, except_to)
            return
        for name, constraint in connection.introspection.get_constraints(cursor, table).items():
            if constraint["foreign_key"] and constraint["foreign_key"][0] not in except_to:
                cursor.execute(
                    connection.SchemaEditorClass.sql_delete_fk % {"table": quote(table), "name": quote(name)}
                )


def _drop_on_sqlite(cursor: Any, table: str, except_to: set[str]) -> None:
    """Edit the definition in place, as SQLite's page on ALTER TABLE describes for changes that leave the rows alone."""
    (before,) = cursor.execute("SELECT sql FROM sqlite_master WHERE type = 'table' AND name = %s", [table]).fetchone()
    after = _REFERENCE.sub(lambda found: found[0] if found[1] in except_to else "", before)
    if after == before:
        return
    (version,) = cursor.execute("PRAGMA schema_version").fetchone()
    cursor.execute("PRAGMA writable_schema = ON")
    cursor.execute("UPDATE sqlite_master SET sql = %s WHERE type = 'table' AND name = %s", [after, table])
    cursor.execute(f"PRAGMA schema_version = {version + 1}")
    cursor.execute("PRAGMA writable_schema = RESET")
