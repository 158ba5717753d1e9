"""Migrations create only the table of IdempotencyKey. apply/metadata/tables.py creates the others."""
