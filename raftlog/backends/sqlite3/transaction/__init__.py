"""A transaction, from its BEGIN to its entry in the log. Start with lifecycle.py.

docs/internals/sqlite.md follows one transaction under "The normal path".
"""
