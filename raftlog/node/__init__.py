"""Assembles a node from its components, runs it for `raft run`, and answers requests about it."""
