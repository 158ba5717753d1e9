"""An application process that test_unknown_outcomes.py starts beside a node. It does what its standard input says.

Each line there is JSON: ["create", name], ["outcome", [proposal id, timeout]] or ["exists", name]. The answer is a line
of JSON on standard output: the value or the error, and how many seconds it took.
"""

import json
import sys

import django

from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock


def create(name):
    """A single statement, which asks the leader nothing before its commit."""
    from demo_site.bank.models import Account

    Account.objects.create(name=name, balance=1, paid_in=1)


def outcome(argument):
    import raftlog

    proposal_id, timeout = argument
    return raftlog.outcome(proposal_id, timeout=timeout)


def exists(name):
    """Looks at this host's own copy, which may have no node."""
    import raftlog
    from demo_site.bank.models import Account

    with raftlog.max_staleness(float("inf")):
        return Account.objects.filter(name=name).count()


def answer(what, argument):
    from django.db.utils import OperationalError

    import raftlog

    began = clock.monotonic()
    try:
        result = {"value": {"create": create, "outcome": outcome, "exists": exists}[what](argument)}
    except OperationalError as error:
        result = {
            "error": type(error).__name__,
            "is_unknown": isinstance(error, raftlog.exceptions.OutcomeUnknown),
            "is_nothing": isinstance(error, NotInLog),
            "proposal_id": getattr(error, "proposal_id", ""),
            "text": str(error),
        }
    return result | {"took": clock.monotonic() - began}


def main():
    django.setup()
    for line in sys.stdin:
        sys.stdout.write(json.dumps(answer(*json.loads(line))) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
