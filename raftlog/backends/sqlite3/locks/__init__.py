"""The three locks of a writing transaction: its connection's, this host's write lock and the cluster's write lock.

docs/internals/sqlite.md explains the last two under "Locks".
"""
