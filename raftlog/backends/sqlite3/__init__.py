"""ENGINE = "raftlog.backends.sqlite3": SQLite, whose transactions go through the log. Begin with interceptor.py."""
