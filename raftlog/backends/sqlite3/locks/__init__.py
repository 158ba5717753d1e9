"""The locks on a connection, on this host's database, on the cluster's and on rows.

A transaction that holds its host's write lock for too long is paused (pause.py).
"""
