"""Applies committed entries to this host's PostgreSQL database. Start with applier.py.

docs/internals/postgresql.md explains this under "Predicted results", "Repeated checks" and "Schema changes".
"""
