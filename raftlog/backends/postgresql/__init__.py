"""The PostgreSQL backend, ENGINE = "raftlog.backends.postgresql".

An application's statement passes through these parts, in this order:

    base.py, connection.py   Django's wrapper, and psycopg's connection and cursors
    interceptor.py           decides how the statement runs, with what sql/ knows about its text
    execution/               runs it, with one module for each way
    sessions/                on this host's server, or on that of the primary (primary/)
    capture/, schema/        record its rows and its changes to the schema, with what catalog/ reads
    transaction/             begins its transaction, and commits that through the log
    apply/                   applies the entry on every host

docs/internals/architecture.md lists all parts, in the order in which they may import each other.
"""
