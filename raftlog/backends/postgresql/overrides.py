"""The PostgreSQL backend's overrides of Django's classes (see raftlog/backends/overrides.py).

These run in the connection's thread, without a lock.
"""

from typing import Any

from django.db.backends.postgresql import compiler, creation, introspection, operations, schema
from django.db.backends.postgresql.compiler import (
    SQLAggregateCompiler,
    SQLDeleteCompiler,
    SQLUpdateCompiler,
)
from django.db.models.sql.constants import MULTI

from raftlog.backends.creation import InlineTestDatabases
from raftlog.backends.overrides import InsertsWithKeys, LockingSchemaEditor, OwnTablesHidden

__all__ = ["SQLAggregateCompiler", "SQLCompiler", "SQLDeleteCompiler", "SQLInsertCompiler", "SQLUpdateCompiler"]


class DatabaseCreation(InlineTestDatabases, creation.DatabaseCreation):
    """Creates test databases that work without a node."""


class DatabaseIntrospection(OwnTablesHidden, introspection.DatabaseIntrospection):
    """Introspection that hides raftlog's own tables."""


class DatabaseOperations(operations.DatabaseOperations):
    compiler_module = __name__


class DatabaseSchemaEditor(LockingSchemaEditor, schema.DatabaseSchemaEditor):
    """The stock schema editor, running under the cluster's schema lock."""


class SQLCompiler(compiler.SQLCompiler):
    """Fetches the rows of select_for_update().iterator() at once, because raftlog has to know them to lock them."""

    def execute_sql(self, result_type: Any = MULTI, chunked_fetch: bool = False, *args: Any, **kwargs: Any) -> Any:
        return super().execute_sql(result_type, chunked_fetch and not self.query.select_for_update, *args, **kwargs)


class SQLInsertCompiler(InsertsWithKeys, compiler.SQLInsertCompiler):
    """Compiles INSERTs with primary keys from the leader."""
