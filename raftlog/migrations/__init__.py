"""Migrations create the tables of IdempotencyKey and ScheduledCall. apply/metadata/tables.py creates the others."""
