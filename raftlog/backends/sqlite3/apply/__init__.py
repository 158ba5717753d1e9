"""Applies committed entries to this host's SQLite database. Start with apply_port.py."""
