"""raftlog's own tables: the applied index, client sessions, the running hash and the change feed."""
