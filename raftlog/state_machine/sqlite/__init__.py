"""SQLite support that is needed below the backends: by snapshots, and by commands on Django's stock SQLite backend.

Capturing and applying transactions on SQLite is the job of raftlog/backends/sqlite3.
"""
