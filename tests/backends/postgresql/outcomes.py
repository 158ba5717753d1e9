"""The outcome of a statement as a value, so that a test can compare raftlog with one PostgreSQL server."""

import psycopg
from django.db import DatabaseError


def outcome(run, sql):
    try:
        return run(sql)
    except (psycopg.Error, DatabaseError) as error:
        return (error.__cause__ or error).sqlstate
