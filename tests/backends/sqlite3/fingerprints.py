"""Computes the fingerprints that apply should have kept."""

import sqlite3

from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.schema.table_schema import Schema


def scan(connection: sqlite3.Connection, schema: Schema) -> dict[str, bytes]:
    """Compute the fingerprint of every replicable table from its rows."""
    rows = TableRows(connection, schema)
    return {table_schema.name: sum_of(rows.images(table_schema)) for table_schema in schema.supported_tables()}
