"""The sqlite3 module's connection and cursors, and the file that they have open. Start with raw.py."""
