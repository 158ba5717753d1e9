"""Records what a transaction writes, for its log entry. Start with triggers.py.

docs/internals/sqlite.md explains this under "Capturing rows".
"""
