"""An application process of the workload `random-commands`. Its journal has the beginning and end of each call."""

import itertools
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock
from tests.torture.exactly_once_client import Journal
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

PAUSE: Final = 0.03  # seconds between two calls of a thread


class RandomWork(msgspec.Struct):
    name: str
    journal: str  # the path of the file
    threads: int


def call_again_and_again(work: RandomWork, journal: Journal, thread: int, stopping: Callable[[], bool]) -> None:
    import raftlog
    from tests.torture.torture_site.commands import improvise

    for number in itertools.takewhile(lambda _: not stopping(), itertools.count()):
        journal.write("?", reference := f"{work.name}-{thread}-{number}")
        try:
            value = improvise.propose(reference)
        except raftlog.exceptions.SessionExpired:  # no fault explains this
            raise
        except raftlog.exceptions.OutcomeUnknown:
            pass
        except (raftlog.exceptions.CommandFailed, NotInLog) as error:
            journal.write("!", reference, type(error).__name__)
        else:
            journal.write("=", reference, value)
            note_acknowledged(os.path.dirname(work.journal))
        clock.sleep(PAUSE)


def run(work: RandomWork, stopping: Callable[[], bool]) -> None:
    journal = Journal(Path(work.journal))
    run_threads([partial(call_again_and_again, work, journal, thread) for thread in range(work.threads)], stopping)


if __name__ == "__main__":
    client_main(RandomWork, run)
