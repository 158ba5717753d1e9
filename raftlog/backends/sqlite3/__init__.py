"""ENGINE = "raftlog.backends.sqlite3": SQLite with replicated transactions. Start reading at interceptor.py."""
