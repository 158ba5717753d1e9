"""Transactions and schema changes: write sets, how they are applied, and their results."""
