"""Applies committed entries to this host's SQLite database. Start with applier.py."""
