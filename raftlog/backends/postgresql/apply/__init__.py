"""Applies committed entries to this host's PostgreSQL database. Start with applier.py."""
