"""Migrations create only the table of IdempotencyKey. state_machine/metadata/tables.py creates the others."""
