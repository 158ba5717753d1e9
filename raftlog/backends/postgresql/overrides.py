"""The PostgreSQL backend's overrides of Django's classes (see raftlog/backends/overrides.py).

These run in the connection's thread, without a lock.
"""

from django.db.backends.postgresql import compiler, creation, introspection, operations, schema
from django.db.backends.postgresql.compiler import (
    SQLAggregateCompiler,
    SQLCompiler,
    SQLDeleteCompiler,
    SQLUpdateCompiler,
)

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


class SQLInsertCompiler(InsertsWithKeys, compiler.SQLInsertCompiler):
    """Compiles INSERTs with primary keys from the leader."""
