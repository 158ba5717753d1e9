"""The locks on a connection, on this host's database and on the cluster's.

A transaction that holds its host's write lock for too long is paused (pause.py).
"""
