"""An application process. Each line of standard input is a Python expression, and each response is a line of JSON."""

import json
import sys

import django
from django.db import close_old_connections, connection, transaction

import raftlog


def propose_twice(command, **arguments):
    """Put the entry into the log twice, as a change of leader can."""
    from raftlog.client.propose import current_session

    proposer = current_session().proposer
    once = proposer.propose
    proposer.propose = lambda payloads, *rest: (once(payloads, *rest), once(payloads, *rest))
    try:
        return command.propose(**arguments)
    finally:
        del proposer.propose


if __name__ == "__main__":
    django.setup()
    from raftlog.contrib import sequences
    from tests.processes.errands import commands

    names = {**vars(commands), "raftlog": raftlog, "sequences": sequences, "propose_twice": propose_twice}
    names["atomic"] = transaction.atomic()
    for line in sys.stdin:
        if not connection.in_atomic_block:
            close_old_connections()  # each line is a new request
        try:
            response = eval(line, names)
        except Exception as error:  # noqa: BLE001
            response = {"error": type(error).__name__, "text": str(error)}
        sys.stdout.write(json.dumps(response, default=repr) + "\n")
        sys.stdout.flush()
