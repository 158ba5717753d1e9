"""SQLite support that is needed below the backends: by snapshots, and by the apply of commands.

Capturing and applying transactions on SQLite is the job of raftlog/backends/sqlite3.
"""
