"""An application process of the workload `learners`: that of `fresh-reads`, with a thread that adds to the ledger."""

import itertools
from collections.abc import Callable
from functools import partial
from pathlib import Path

from raftlog.utils import clock
from tests.torture import fresh_reads_client
from tests.torture.fresh_reads_client import WRITE_PAUSE, Work, succeeds
from tests.torture.worker_threads import client_main, run_threads


def add_to_ledger(work: Work, stopping: Callable[[], bool]) -> None:
    """Alternate between commands and transactions, and list the acknowledged ones in the file NAME.ledger."""
    from django.db import transaction

    from tests.torture.torture_site.commands import change
    from tests.torture.torture_site.models import Entry

    ways: list[Callable[..., object]] = [
        partial(change.propose, action="get", key="any"),
        transaction.atomic(Entry.objects.create),
    ]
    with Path(work.directory, f"{work.name}.ledger").open("w", buffering=1) as acknowledged:
        for number, add in enumerate(itertools.cycle(ways)):
            if stopping():
                return
            reference = f"{work.name}-{number}"
            if succeeds(partial(add, reference=reference)):
                acknowledged.write(f"{reference}\n")
            clock.sleep(WRITE_PAUSE)


def run(work: Work, stopping: Callable[[], bool]) -> None:
    run_threads([partial(fresh_reads_client.run, work), partial(add_to_ledger, work)], stopping)


if __name__ == "__main__":
    client_main(Work, run)
