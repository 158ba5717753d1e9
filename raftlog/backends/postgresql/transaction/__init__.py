"""A transaction, from its BEGIN on the primary's server to its entry in the log. Start with lifecycle.py.

docs/internals/postgresql.md follows one transaction under "The normal path", and explains its failures under "Commit".
"""
