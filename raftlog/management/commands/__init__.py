"""raftlog's only management command, `raft`."""
