"""Backups and the archive of committed entries, with `raft backup` and `raft restore`."""
