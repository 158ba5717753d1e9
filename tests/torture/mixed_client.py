"""An application process of the workload `mixed`. Its journal has the end of each attempt."""

import datetime
import itertools
import os
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from django.db import Error, close_old_connections, connection, transaction

import raftlog
from raftlog.contrib.locks import lock
from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock
from tests.torture.exactly_once_client import Journal
from tests.torture.random_commands_client import RandomWork
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

PAUSE: Final = 0.3  # seconds between two attempts of a thread
WAYS: Final = {"command": 200, "transaction": 100, "scheduled": 100, "lock": 20, "migration": 1}  # with their weights


def _attempt(way: str, reference: str) -> int:
    """Return the number that was taken, or 0 if there is none yet."""
    from tests.torture.torture_site.commands import take_number

    if way == "command":
        return take_number.propose(reference)
    if way == "transaction":
        return raftlog.retry_on_conflict(take_number)(reference)
    if way == "lock":
        with lock("numbers", ttl=5, timeout=1) as lease, transaction.atomic():
            lease.guard("numbers")
            return take_number(reference)
    if way == "migration":
        with connection.schema_editor() as editor:
            editor.execute("ALTER TABLE torture_done ADD COLUMN extra integer")
            clock.sleep(random.uniform(0, 3))
            editor.execute("ALTER TABLE torture_done DROP COLUMN extra")
    else:
        take_number.using(run_after=datetime.timedelta(seconds=random.random())).schedule(reference)
    return 0


def attempt_again_and_again(work: RandomWork, journal: Journal, thread: int, stopping: Callable[[], bool]) -> None:
    for count in itertools.takewhile(lambda _: not stopping(), itertools.count()):
        way, reference = random.choices(list(WAYS), list(WAYS.values()))[0], f"{work.name}-{thread}-{count}"
        try:
            number = _attempt(way, reference)
        except (raftlog.exceptions.CommandFailed, NotInLog) as error:
            # Releasing a lock can fail after the work has committed.
            journal.write("?" if way == "lock" else "!", way, reference, type(error).__name__)
        except (Error, raftlog.exceptions.RaftlogError) as error:
            journal.write("?", way, reference, type(error).__name__)
        else:
            journal.write("=", way, reference, str(number))
            note_acknowledged(os.path.dirname(work.journal))
        close_old_connections()
        clock.sleep(PAUSE)


def run(work: RandomWork, stopping: Callable[[], bool]) -> None:
    journal = Journal(Path(work.journal))
    run_threads([partial(attempt_again_and_again, work, journal, thread) for thread in range(work.threads)], stopping)


if __name__ == "__main__":
    client_main(RandomWork, run)
