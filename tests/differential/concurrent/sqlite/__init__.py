"""The concurrent differential test on SQLite."""
