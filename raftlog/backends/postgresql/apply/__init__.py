"""Applies committed entries to this host's PostgreSQL database. Start with apply_port.py."""
