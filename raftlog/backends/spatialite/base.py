"""GeoDjango's SpatiaLite backend, combined with raftlog's SQLite backend.

SpatiaLite changes the schema through functions (`SELECT AddGeometryColumn(…)`), so those statements are replicated as
SQL. The R*Trees behind its spatial indexes are virtual tables, which its triggers fill.
"""

import re
from typing import Any, override

from django.contrib.gis.db.backends.spatialite import base as stock
from django.contrib.gis.db.backends.spatialite.client import SpatiaLiteClient
from django.contrib.gis.db.backends.spatialite.features import DatabaseFeatures as StockFeatures
from django.contrib.gis.db.backends.spatialite.introspection import SpatiaLiteIntrospection
from django.contrib.gis.db.backends.spatialite.operations import SpatiaLiteOperations
from django.contrib.gis.db.backends.spatialite.schema import SpatialiteSchemaEditor

from raftlog.backends.sqlite3 import base, overrides


class DatabaseClient(overrides.DatabaseClient, SpatiaLiteClient):
    """SpatiaLite's shell, with raftlog's changes for SQLite."""


class DatabaseFeatures(overrides.DatabaseFeatures, StockFeatures):
    """SpatiaLite's features, with raftlog's changes for SQLite."""


class DatabaseIntrospection(overrides.DatabaseIntrospection, SpatiaLiteIntrospection):
    """SpatiaLite's introspection, with raftlog's changes for SQLite."""


class DatabaseOperations(overrides.DatabaseOperations, SpatiaLiteOperations):
    """SpatiaLite's operations, with raftlog's changes for SQLite."""


class DatabaseSchemaEditor(overrides.DatabaseSchemaEditor, SpatialiteSchemaEditor):
    """SpatiaLite's schema editor, with raftlog's changes for SQLite."""

    replayed = re.compile(rf"{overrides.DatabaseSchemaEditor.replayed.pattern}|SELECT ")


class DatabaseWrapper(base.DatabaseWrapper, stock.DatabaseWrapper):
    """One thread's connection to the replicated database of this host."""

    SchemaEditorClass = DatabaseSchemaEditor
    client_class = DatabaseClient
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations

    @override
    def prepare_database(self) -> None:
        """Create SpatiaLite's metadata tables. The argument 0 stops the function from opening its own transaction."""
        with self.cursor() as cursor:
            cursor.execute("PRAGMA table_info(geometry_columns)")
            if cursor.fetchall():
                return
            version: Any = self.ops.spatial_version
            with self.replaying():
                cursor.execute(f"SELECT InitSpatialMetaData{'Full' if version >= (5,) else ''}(0)")
