"""`manage.py teller`: the application process of one host, which moves money for `manage.py demo`.

It reads one write per line from standard input, as JSON, and replies on standard output with "paid" or "refused",
followed by "after a lookup" if the outcome was unknown at first.
"""

import json
import os
import sys
from typing import Any

from django.core.management.base import BaseCommand
from django.db import OperationalError

from demo_site.bank.commands import NotEnoughMoney, transfer
from demo_site.bank.payments import pay
from raftlog import outcome
from raftlog.exceptions import OutcomeUnknown, RetryableError
from raftlog.utils import clock

LOOKUP_TIMEOUT = 2.0  # seconds
PAUSE = 0.05


class Command(BaseCommand):
    help = "Make the transfers and payments read from standard input (used by `manage.py demo`)."

    def handle(self, *args: Any, **options: Any) -> None:
        for line in sys.stdin:
            self.stdout.write(answer(**json.loads(line)))
            self.stdout.flush()


def answer(kind: str, reference: str, **write: Any) -> str:
    """Make the write. Look up an unknown outcome, and otherwise retry, which the reference makes safe.

    A "payment" is a transaction of plain ORM code. A "transfer" is a command, which the leader runs. This waits for
    a node that is down for as long as the demo runs.
    """
    demo, note = os.getppid(), ""
    while os.getppid() == demo:
        try:
            try:
                if kind == "payment":
                    pay(reference=reference, **write)
                else:
                    transfer.using(idempotency_key=reference).propose(reference=reference, **write)
            except OutcomeUnknown as unknown:
                note = " after a lookup"
                outcome(unknown.proposal_id, timeout=LOOKUP_TIMEOUT)
        except NotEnoughMoney:
            return f"refused{note}"
        except OperationalError, RetryableError, OutcomeUnknown:
            clock.sleep(PAUSE)
        else:
            return f"paid{note}"
    sys.exit("the demo has ended")
