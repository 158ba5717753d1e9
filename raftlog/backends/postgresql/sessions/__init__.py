"""A connection's database sessions on the servers of this host and of the primary. Start with router.py.

docs/internals/postgresql.md explains under "Sessions" how two sessions behave as one connection.
"""
