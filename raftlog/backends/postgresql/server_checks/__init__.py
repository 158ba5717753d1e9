"""Checks for `raft check-host` and `raft deploy` that the members' servers are configured to work as a cluster.

    inspection.py          one host connects to a PostgreSQL server, and reads its settings
    survey.py              has every member do that, for its own server and for the others
    configuration.py       the lines that a server's postgresql.conf and pg_hba.conf lack
    connection_limits.py   the number of connections that a server must allow

These modules are also loaded on SQLite, so they import psycopg only inside functions.
"""
