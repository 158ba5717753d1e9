"""Checks for `raft check` and `raft deploy` that the members' servers are configured to work as a cluster."""
