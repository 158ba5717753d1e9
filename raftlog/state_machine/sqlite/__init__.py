"""SQLite support that is needed below the backends: by snapshots, and by commands on Django's stock SQLite backend.

Everything else that is specific to SQLite is in raftlog/backends/sqlite3.
"""
