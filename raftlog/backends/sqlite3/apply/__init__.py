"""Applies committed entries to this host's SQLite database. Start with applier.py.

docs/internals/sqlite.md explains under "Certification" and "Apply results" how an entry is accepted or rejected.
"""
