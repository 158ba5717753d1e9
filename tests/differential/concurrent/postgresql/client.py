"""A client process. Each line of its input is a JSON list: a statement, its time limits, and whether to catch up first.

It answers with a line of text: the rows or their count, or Django's class of the error with PostgreSQL's SQLSTATE.
"""

import json
import sys

import django
from django.db import DatabaseError, connection


def answer(sql, limits, catches_up):
    try:
        with connection.cursor() as cursor:
            interceptor = getattr(connection.connection, "interceptor", None)
            if catches_up and interceptor is not None:
                interceptor.catch_up()
            if limits:
                cursor.execute(limits)
            cursor.execute(sql)
            return repr(cursor.fetchall() if cursor.description else max(cursor.rowcount, 0))
    except DatabaseError as error:
        return f"{type(error).__name__} {getattr(error.__cause__, 'sqlstate', error)}"


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        print(answer(*json.loads(line)), flush=True)
