"""The error that a state machine gets while its database is unavailable."""

from django.db import OperationalError, connection


def unavailable(text="disk I/O error"):
    error = OperationalError(text)
    error.__cause__ = connection.Database.OperationalError(text)
    return error
