"""raftlog's own tables: the applied index, client sessions, the running hash and the change feed.

"Log position" and "Apply metadata" in docs/internals/storage.md explain how these tables stay in step with the log.
"""
