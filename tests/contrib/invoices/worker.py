"""An application process that test_sequences_processes.py starts beside a node.

`python -m tests.contrib.invoices.worker NAME COUNT` issues COUNT invoices, by transactions and by commands in turn,
whatever happens to nodes. It prints as JSON which numbers were acknowledged, and how many outcomes it does not know.
"""

import json
import sys

import django

from raftlog.utils import clock

WAIT_TIMEOUT = 60  # seconds


def work(name, count):
    from django.db import OperationalError, transaction

    import raftlog
    from raftlog.contrib import sequences
    from tests.contrib.invoices.commands import issue
    from tests.contrib.invoices.models import Invoice

    @raftlog.retry_on_conflict
    def by_transaction(token):
        with transaction.atomic():
            return Invoice.objects.create(token=token, number=sequences.next_number("invoice")).number

    def by_command(token):
        return issue.with_options(timeout=5).propose(token=token)

    acknowledged, unsure, tries = {}, 0, 0
    deadline = clock.monotonic() + WAIT_TIMEOUT
    while len(acknowledged) < count and clock.monotonic() < deadline:
        tries += 1
        token = f"{name}-{tries}"
        try:
            acknowledged[token] = (by_command if tries % 2 else by_transaction)(token)
        except (raftlog.exceptions.ProposalError, OperationalError) as error:
            unsure += isinstance(error, raftlog.OutcomeUnknown)
            clock.sleep(0.05)
    return {"acknowledged": acknowledged, "unsure": unsure}


if __name__ == "__main__":
    django.setup()
    print(json.dumps(work(sys.argv[1], int(sys.argv[2]))), flush=True)
