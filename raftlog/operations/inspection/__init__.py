"""Reads the log and describes its entries, for `raft log` and the admin."""
