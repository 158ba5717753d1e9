"""The PostgreSQL backend, ENGINE = "raftlog.backends.postgresql".

An application's statement passes through these parts, in this order:

    base.py, connection.py   Django's wrapper, and psycopg's connection and cursors
    interceptor.py           decides how the statement runs, with what sql/ knows about its text
    execution/               runs it, with one module for each way
    sessions/                on this host's server, or on that of the primary (primary/)
    capture/, schema/        record its rows and its changes to the schema
    transaction/             begins its transaction, and commits that through the log
    apply/                   applies the entry on every host

The other modules serve snapshots and the operator's commands.
"""
