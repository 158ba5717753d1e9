"""Computes the fingerprints that apply should have kept."""

import sqlite3

from raftlog.apply.transactions.fingerprint import EMPTY, sum_of
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.schema.table_schema import Schema


def scan(connection: sqlite3.Connection, schema: Schema) -> dict[str, bytes]:
    """Compute the fingerprint of every replicable table from its rows."""
    rows = TableRows(connection, schema)
    return {table_schema.name: sum_of(rows.images(table_schema)) for table_schema in schema.supported_tables()}


def wrong_fingerprints(connection: sqlite3.Connection) -> list[str]:
    """Return the tables whose stored fingerprint is complete, and is not that of their rows."""
    applier = TransactionApplier(connection)
    stored = applier.versions.tables()
    return [
        name
        for name, fingerprint in scan(connection, applier.schema).items()
        if not (name in stored and stored[name].unhashed)
        and fingerprint != (stored[name].fingerprint if name in stored else EMPTY)
    ]
