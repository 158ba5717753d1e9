"""A client process. Each line of its input is a JSON list: a statement and its time limits.

It answers with a line of text: the rows or their count, or Django's class of the error with PostgreSQL's SQLSTATE.
The data of a COPY follows the statement, after a line break.
"""

import json
import sys

import django
from django.db import DatabaseError, OperationalError, connection

from raftlog.exceptions.database import TransactionConflict


def copy(cursor, sql):
    statement, _, data = sql.partition("\n")
    with connection.wrap_database_errors, cursor.copy(statement) as stream:
        if not data:
            return repr([bytes(row) for row in stream])
        stream.write(data)
    return repr(cursor.rowcount)


def answer(sql, limits):
    try:
        with connection.cursor() as cursor:
            if limits:
                cursor.execute(limits)
            if sql.startswith("COPY"):
                return copy(cursor, sql)
            cursor.execute(sql)
            return repr(cursor.fetchall() if cursor.description else max(cursor.rowcount, 0))
    except DatabaseError as error:
        kind = OperationalError if type(error) is TransactionConflict else type(error)  # a subclass of Django's
        return f"{kind.__name__} {getattr(error.__cause__, 'sqlstate', error)}"


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        print(answer(*json.loads(line)), flush=True)
