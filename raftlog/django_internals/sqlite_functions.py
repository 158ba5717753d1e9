"""The SQL functions that Django adds to each SQLite connection."""

from django.db.backends.sqlite3._functions import register

__all__ = ["register"]
