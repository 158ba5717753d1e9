"""Keeps the transactions of the two databases from committing half of a request (rule: beside default)."""
