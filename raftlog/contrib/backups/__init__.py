"""Backups and the archive of committed entries, with `raft backup` and `raft restore`.

"Backups and restore" in docs/internals/storage.md explains the failures that they must survive, and their rules.
"""
