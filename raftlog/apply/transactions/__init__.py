"""Transactions and schema changes: write sets, certification, and how they are applied."""
