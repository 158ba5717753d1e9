"""Changes to a table that has no model any more, for which the schema editor has no methods."""

from typing import Any

from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from raftlog.utils.upstream import require

require(BaseDatabaseSchemaEditor, "sql_rename_table", "sql_delete_fk")


def rename_table(connection: Any, table: str, name: str) -> None:
    """Rename a table. Unlike the schema editor, this also works inside a transaction on SQLite."""
    names = {"old_table": connection.ops.quote_name(table), "new_table": connection.ops.quote_name(name)}
    with connection.cursor() as cursor:
        cursor.execute(connection.SchemaEditorClass.sql_rename_table % names)


def drop_foreign_key(connection: Any, table: str, name: str) -> None:
    """Drop a table's foreign key constraint by its name. SQLite does not support this."""
    quote = connection.ops.quote_name
    with connection.cursor() as cursor:
        cursor.execute(connection.SchemaEditorClass.sql_delete_fk % {"table": quote(table), "name": quote(name)})
