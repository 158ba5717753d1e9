"""An application process of test_postgresql_commit.py. It runs the SQL statements that its standard input has.

Each line there is a JSON list of statements. "BEGIN", "COMMIT" and "ROLLBACK" enter and leave atomic(), and
"PROPOSE NAME" opens an account with a command. The response is a line of JSON with the last statement's rows, or with
the error.
"""

import json
import sys

import django
from django.db import Error, connection, transaction


def execute(sql):
    if sql == "BEGIN":
        return transaction.atomic().__enter__()
    if sql in ("COMMIT", "ROLLBACK"):
        return transaction.atomic().__exit__(None if sql == "COMMIT" else Error, None, None)
    if sql.startswith("PROPOSE "):
        from demo_site.bank.commands import open_account

        return open_account.propose(name=sql.removeprefix("PROPOSE "))
    with connection.cursor() as cursor:
        if sql.startswith("COPY"):
            with cursor.copy(sql) as copy:
                return list(copy.rows())
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


def respond(statements):
    from raftlog import outcome
    from raftlog.exceptions import OutcomeUnknown

    try:
        if statements[0] == "OUTCOME":
            outcome(statements[1], timeout=60)
            return {"rows": None}
        return {"rows": [execute(sql) for sql in statements][-1]}
    except Exception as error:  # noqa: BLE001
        if connection.in_atomic_block:
            execute("ROLLBACK")
        connection.close_if_unusable_or_obsolete()  # as at the end of a request
        return {
            "error": f"{type(error).__name__}: {error}",
            "is_database_error": isinstance(error, Error),
            "proposal_id": error.proposal_id if isinstance(error, OutcomeUnknown) else None,
        }


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        sys.stdout.write(json.dumps(respond(json.loads(line))) + "\n")
        sys.stdout.flush()
