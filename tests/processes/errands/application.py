"""An application process. Each line of standard input is a Python expression, and each response is a line of JSON."""

import asyncio
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import django
from django.db import close_old_connections, connection, transaction

import raftlog


def propose_twice(command, **arguments):
    """Send the call twice, as a change of leader can."""
    from raftlog.client.propose import current_session

    proposer = current_session().proposer
    once = proposer.propose
    proposer.propose = lambda payloads, *rest: (once(payloads, *rest), once(payloads, *rest))
    try:
        return command.propose(**arguments)
    finally:
        del proposer.propose


def at_once(*calls):
    """Make each call in a thread. Return their results, or the names of their exceptions."""
    with ThreadPoolExecutor(len(calls)) as pool:
        futures = [pool.submit(call) for call in calls]
    return [type(future.exception()).__name__ if future.exception() else future.result() for future in futures]


def waiting_for_hooks(command, count, **arguments):
    """Make `count` calls at once, which wait for their hooks for as long as those take. Return the results."""

    async def propose_all():
        bound = command.using(timeout=300)  # a slow machine would otherwise refuse some as overload
        return await asyncio.gather(*(bound.apropose(**arguments) for _ in range(count)))

    with mock.patch("raftlog.client.propose.HOOKS_TIMEOUT", 3600):
        return asyncio.run(propose_all())


if __name__ == "__main__":
    django.setup()
    from raftlog.contrib.feed import changes
    from raftlog.contrib.locks import lock
    from tests.processes.errands import commands

    names = {**vars(commands), "raftlog": raftlog, "propose_twice": propose_twice, "changes": changes, "lock": lock}
    names |= {"atomic": transaction.atomic(), "at_once": at_once, "waiting_for_hooks": waiting_for_hooks}
    for line in sys.stdin:
        if not connection.in_atomic_block:
            close_old_connections()  # each line is a new request
        try:
            response = eval(line, names)
        except Exception as error:  # noqa: BLE001
            response = {"error": type(error).__name__, "text": str(error), "cause": str(error.__cause__)}
        sys.stdout.write(json.dumps(response, default=repr) + "\n")
        sys.stdout.flush()
