"""Overrides of Django's classes that both backends use. Each mixin goes before the vendor's stock class."""

import sys
from functools import cache
from typing import Any, override

from django.db import DEFAULT_DB_ALIAS
from django.db.backends.base.client import BaseDatabaseClient
from django.db.backends.base.introspection import BaseDatabaseIntrospection
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models.sql.compiler import SQLCompiler
from django.db.transaction import TransactionManagementError

from raftlog.apply.transactions.table_schema import OWN_TABLES
from raftlog.backends.migrate_keys import is_migrating
from raftlog.conf import current_settings
from raftlog.django_internals.transactions import needs_rollback
lazy from raftlog.apply.key_counters import NEW_TABLES_VIEW, USED_KEYS_VIEW
lazy from raftlog.backends.used_keys import NewCounters


class OwnTablesHidden(BaseDatabaseIntrospection):
    """Hides raftlog's own tables from Django's introspection."""

    @override
    def get_table_list(self, cursor: Any) -> list[Any]:
        hidden = (*OWN_TABLES, USED_KEYS_VIEW, NEW_TABLES_VIEW)
        return [table for table in super().get_table_list(cursor) if table.name not in hidden]


class ReadOnlyShell(BaseDatabaseClient):
    """Says why `dbshell` is read-only, which each backend arranges. Its writes would reach only this host."""

    @override
    def runshell(self, parameters: Any) -> None:
        sys.stderr.write(
            "This shell is read-only, because its writes would not be replicated. To write, use a migration, or run "
            f'connections["{self.connection.alias}"].cursor().execute(sql) in `manage.py shell`.\n'
        )
        super().runshell(parameters)


class LocksNeedTransaction(BaseDatabaseOperations):
    """Refuses select_for_update() outside a transaction if the replicated database is not `default`.

    A plain atomic() then opens on `default`, so the query would lock nothing, and Django ignores that on SQLite.
    """

    @override
    def compiler(self, compiler_name: str) -> Any:
        found: Any = super().compiler(compiler_name)
        return _with_lock_check(found) if compiler_name == "SQLCompiler" else found


@cache
def _with_lock_check(compiler: type) -> type:
    return type(compiler.__name__, (_LockCheckingCompiler, compiler), {})


class _LockCheckingCompiler(SQLCompiler):
    @override
    def as_sql(self, *args: Any, **kwargs: Any) -> Any:
        if (
            self.query.select_for_update
            and current_settings().database != DEFAULT_DB_ALIAS
            and self.connection.get_autocommit()
        ):
            alias = self.connection.alias
            raise TransactionManagementError(
                f"select_for_update cannot be used outside of a transaction on {alias!r}, and a plain atomic() opens "
                f"one only on {DEFAULT_DB_ALIAS!r}. Use transaction.atomic(using={alias!r}), or move the code into a "
                "command."
            )
        return super().as_sql(*args, **kwargs)


class LockingSchemaEditor(BaseDatabaseSchemaEditor):
    """Holds the cluster's write lock while the editor is open, even across transactions (rule: schema entries).

    It looks for new counters after each statement, because the next operation may insert rows (rule: used keys).
    """

    connection: Any
    _new_counters: NewCounters | None = None

    @override
    def __enter__(self) -> Any:
        if not self.collect_sql:
            self.connection.ensure_connection()
            self.connection.local_transaction.lock_schema()
        try:
            if not self.collect_sql:
                self._new_counters = NewCounters(self.connection, defers_new_tables=is_migrating(self.connection))
            return super().__enter__()
        except BaseException:
            self._unlock_schema()
            raise

    @override
    def __exit__(self, *exc_info: Any) -> None:
        try:
            if self._new_counters is not None and exc_info[0] is None and not needs_rollback(self.connection):
                self._new_counters.finish()
        except BaseException as error:
            super().__exit__(type(error), error, error.__traceback__)
            raise
        else:
            super().__exit__(*exc_info)
        finally:
            self._unlock_schema()

    @override
    def execute(self, sql: Any, params: Any = ()) -> None:
        super().execute(sql, params)
        if self._new_counters is not None:
            self._new_counters.skip_used_keys()

    def _unlock_schema(self) -> None:
        if not self.collect_sql and self.connection.connection is not None:
            self.connection.local_transaction.unlock_schema()
