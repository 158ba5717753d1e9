"""Idempotency keys, for commands and for transactions."""
