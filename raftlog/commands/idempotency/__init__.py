"""Idempotency keys, for commands and for transactions.

"Idempotency keys" in docs/internals/commands.md explains how a key takes effect once.
"""
