"""Reads the schema of a database, and finds what a schema change has altered. Start with table_schema.py."""
