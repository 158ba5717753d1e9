"""Reads the schema of a database. Start with table_schema.py."""
