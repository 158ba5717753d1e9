"""The PostgreSQL backend, ENGINE = "raftlog.backends.postgresql". Start with interceptor.py."""
