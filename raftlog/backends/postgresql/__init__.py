"""ENGINE = "raftlog.backends.postgresql": PostgreSQL, whose transactions go through the log. Begin with interceptor.py."""
