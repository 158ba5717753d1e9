"""The SQL functions that Django adds to each SQLite connection."""

from __future__ import annotations

from django.db.backends.sqlite3._functions import register

__all__ = ["register"]
