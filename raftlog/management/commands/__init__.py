"""Django finds raftlog's one management command here: `raft`."""
