"""Transactions and schema changes: write sets, how they are applied, and their results.

"Conflicts" in docs/internals/sqlite.md explains certification, and docs/internals/fingerprints.md the checksums.
"""
