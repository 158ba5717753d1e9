"""Database snapshots and their transfer between nodes, log compaction, and recovery of a lost database.

docs/internals/storage.md explains this under "Compaction", "Catching up from a snapshot" and "Installed snapshots".
"""
