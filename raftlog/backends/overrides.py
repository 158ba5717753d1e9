"""Overrides of Django's classes that both backends use. Each mixin goes before the vendor's stock class."""

from __future__ import annotations

from typing import Any

from django.db.backends.base.introspection import BaseDatabaseIntrospection
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from raftlog.apply.transactions.table_schema import OWN_TABLES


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
