"""Puts one node together from its parts, runs it for `raft run`, and answers requests about it."""
