"""Reads the catalog: table schemas, definitions and settings. Start with table_schema.py."""
