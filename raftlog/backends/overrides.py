"""Overrides of Django's classes that both backends use. Each mixin goes before the vendor's stock class.

A compiler belongs to the thread that runs its query.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.db.backends.base.introspection import BaseDatabaseIntrospection
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models.sql.compiler import SQLInsertCompiler

from raftlog.state_machine.transactions.table_schema import OWN_TABLES


class OwnTablesHidden(BaseDatabaseIntrospection):
    """Hides raftlog's own tables from Django's introspection."""

    def get_table_list(self, cursor: Any) -> list[Any]:
        return [table for table in super().get_table_list(cursor) if table.name not in OWN_TABLES]


class LockingSchemaEditor(BaseDatabaseSchemaEditor):
    """Holds the cluster's write lock while the editor is open, even across transactions (rule: schema entries)."""

    connection: Any

    def __enter__(self) -> Any:
        if not self.collect_sql:
            self.connection.ensure_connection()
            self.connection.local_transaction.lock_schema()
        try:
            return super().__enter__()
        except BaseException:
            self._unlock_schema()
            raise

    def __exit__(self, *exc_info: Any) -> None:
        try:
            super().__exit__(*exc_info)
        finally:
            self._unlock_schema()

    def _unlock_schema(self) -> None:
        if not self.collect_sql and self.connection.connection is not None:
            self.connection.local_transaction.unlock_schema()


class InsertsWithKeys(SQLInsertCompiler):
    """Fills in missing auto-increment primary keys that the database cannot assign itself (rule: keys in order)."""

    connection: Any
    _keys: Iterator[int] | None = None  # the keys not yet assigned to a row; None outside as_sql()

    def as_sql(self) -> Any:  # type: ignore[override]  # as Django's own
        """Temporarily add the primary key to the query's fields. pre_save_val() supplies its values."""
        query: Any = self.query
        field = query.get_meta().auto_field
        names_keys = field is None or field in query.fields or query.raw
        keys = None if names_keys else self.connection.automatic_keys(query.get_meta().db_table, len(query.objs))
        if keys is None:
            return super().as_sql()
        fields, self._keys = query.fields, iter(keys)
        query.fields = [field, *fields]
        try:
            return super().as_sql()
        finally:
            query.fields, self._keys = fields, None

    def pre_save_val(self, field: Any, obj: Any) -> Any:
        if self._keys is not None and field is self.query.get_meta().auto_field:
            return next(self._keys)
        return super().pre_save_val(field, obj)
