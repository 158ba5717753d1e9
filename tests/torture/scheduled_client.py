"""An application process of the workload `scheduled`. Its journal has what it has scheduled and cancelled."""

import contextlib
import datetime
import itertools
import os
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from raftlog.utils import clock
from tests.torture.exactly_once_client import Journal
from tests.torture.random_commands_client import RandomWork
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

CALLS: Final = 10  # that one transaction or command schedules
LONGEST_DELAY: Final = 3.0  # seconds


def schedule_again_and_again(work: RandomWork, journal: Journal, thread: int, stopping: Callable[[], bool]) -> None:
    from django.db import Error, close_old_connections

    import raftlog

    for number in itertools.takewhile(lambda _: not stopping(), itertools.count()):
        now = datetime.datetime.now(datetime.UTC)
        times = {
            f"{work.name}-{thread}-{number}-{call}": now + datetime.timedelta(seconds=random.uniform(0, LONGEST_DELAY))
            for call in range(CALLS)
        }
        with contextlib.suppress(Error, raftlog.exceptions.RaftlogError):  # the journal then shows no outcome
            _schedule(times, journal)
            note_acknowledged(os.path.dirname(work.journal))
            # Often at the very moment of the call.
            reference, time = random.choice(list(times.items()))
            clock.sleep(
                max((time - datetime.datetime.now(datetime.UTC)).total_seconds() + random.gauss(-0.03, 0.05), 0)
            )
            _cancel(reference, journal)
        close_old_connections()
        clock.sleep(0.1)


def _schedule(times: dict[str, datetime.datetime], journal: Journal) -> None:
    from django.db import transaction

    from tests.torture.torture_site.commands import set_alarms

    way = random.choices(["command", "transaction", "rollback"], [5, 5, 1])[0]
    for reference in times:
        journal.write("rolled-back" if way == "rollback" else "scheduling", reference)
    if way == "command":
        set_alarms.propose(times)
    else:
        with transaction.atomic():
            set_alarms(times)
            transaction.set_rollback(way == "rollback")
    for reference in times if way != "rollback" else ():
        journal.write("scheduled", reference)


def _cancel(reference: str, journal: Journal) -> None:
    from tests.torture.torture_site.commands import ring

    journal.write("cancelling", reference)
    journal.write("cancelled" if ring.cancel(reference) else "too-late", reference)


def run(work: RandomWork, stopping: Callable[[], bool]) -> None:
    journal = Journal(Path(work.journal))
    run_threads([partial(schedule_again_and_again, work, journal, thread) for thread in range(work.threads)], stopping)


if __name__ == "__main__":
    client_main(RandomWork, run)
