"""The gate that admits a transaction on the primary, and the ways to end one. Start with gate.py.

docs/internals/postgresql.md explains the gate under "Primary", and how a transaction ends under "Commit".
"""
