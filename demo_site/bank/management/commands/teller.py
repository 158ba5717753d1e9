"""`manage.py teller`: the application process of one host, which moves money for `manage.py demo`.

It reads one write per line from standard input, as JSON, and replies on standard output with "paid", "refused" or an
error.
"""

import json
import sys
from typing import Any

from django.core.management.base import BaseCommand
from django.db import OperationalError

from demo_site.bank.commands import NotEnoughMoney, transfer
from demo_site.bank.payments import pay
from raftlog.exceptions import ProposalError
from raftlog.runtime import clock

RETRY_TIMEOUT = 60.0  # seconds to keep retrying a write while the node is down or the cluster has no quorum
PAUSE = 0.05


class Command(BaseCommand):
    help = "Make the transfers and payments read from standard input (used by `manage.py demo`)."

    def handle(self, *args: Any, **options: Any) -> None:
        for line in sys.stdin:
            self.stdout.write(answer(**json.loads(line)))
            self.stdout.flush()


def answer(kind: str, reference: str, **write: Any) -> str:
    """Retry the write until its outcome is known. The reference makes retrying safe.

    A "payment" is a transaction of plain ORM code. A "transfer" is a command, which runs on every node.
    """
    deadline = clock.monotonic() + RETRY_TIMEOUT
    while True:
        try:
            if kind == "payment":
                pay(reference=reference, **write)
            else:
                transfer.with_options(idempotency_key=reference).propose(reference=reference, **write)
        except NotEnoughMoney:
            return "refused"
        except (OperationalError, ProposalError) as error:
            if clock.monotonic() > deadline:
                return f"{type(error).__name__}: {error}"
            clock.sleep(PAUSE)
        else:
            return "paid"
