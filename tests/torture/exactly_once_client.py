"""An application process of the workload `exactly-once`.

It repeats each job until it has an answer, and writes the answer into its journal. A process that replaces a killed one
does all jobs without an answer, even if some of them were done.
"""

import os
import random
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

PAUSE: Final = 0.1  # seconds, after an attempt without an answer


class OnceWork(msgspec.Struct):
    """The jobs of a process. Those that begin with "c" are commands, the others are transactions."""

    jobs: list[str]
    journal: str  # the path of the file
    seed: int  # of the jobs' order and of the pauses
    keyed: bool = True  # False: without idempotency keys, which is the planted bug
    threads: int = 2
    think: float = 0.1  # seconds between two jobs, on average


class Journal:
    """A file with a line for each beginning ("?", job), answer ("=", job, number) and failure ("!", job, error)."""

    def __init__(self, path: Path) -> None:
        # Each write has a whole line, and survives SIGKILL.
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def write(self, *parts: str) -> None:
        os.write(self._file, (" ".join(parts) + "\n").encode())


def read_journal(path: Path) -> list[list[str]]:
    return [line.split(" ") for line in path.read_text().splitlines()] if path.exists() else []


def answered(path: Path) -> dict[str, str]:
    """Job -> the number in its answer."""
    return {line[1]: line[2] for line in read_journal(path) if line[0] == "="}


# Both return the number that the job got. An empty key means: without an idempotency key.


def run_command(job: str, key: str) -> int:
    from tests.torture.torture_site.commands import count_job

    number: int = count_job.using(idempotency_key=key or None).propose(job=job)
    return number


def run_transaction(job: str, key: str) -> int:
    from django.db import transaction

    import raftlog
    from tests.torture.torture_site.commands import do_job

    if not key:
        with transaction.atomic():
            return do_job("transactions", job)
    with raftlog.idempotent(key, request_fingerprint=job) as request:  # it commits the transaction, too
        if not request.is_repeat:
            request.result = do_job("transactions", job)
    number: int = request.result
    return number


def work_on(jobs: list[str], work: OnceWork, journal: Journal, rng: random.Random) -> None:
    """The main function of one thread."""
    from django.db import OperationalError, connection

    import raftlog

    for job in jobs:
        run: Callable[[str, str], int] = run_command if job.startswith("c") else run_transaction
        while True:
            journal.write("?", job)
            try:
                number = run(job, job if work.keyed else "")
            except (NotInLog, raftlog.exceptions.OutcomeUnknown, OperationalError) as error:
                journal.write("!", job, type(error).__name__)
                clock.sleep(PAUSE * rng.uniform(0.2, 1.8))
            else:
                journal.write("=", job, str(number))
                note_acknowledged(os.path.dirname(work.journal))
                break
        clock.sleep(work.think * rng.uniform(0.2, 1.8))
    connection.close()


def run(work: OnceWork, stopping: Callable[[], bool]) -> None:
    """Do all jobs that have no answer yet. Then wait, because a client that ends by itself counts as failed."""
    path = Path(work.journal)
    done = answered(path)
    journal = Journal(path)
    jobs = [job for job in work.jobs if job not in done]
    random.Random(work.seed).shuffle(jobs)

    def share(number: int) -> Callable[[Callable[[], bool]], None]:
        rng = random.Random(f"{work.seed}/{number}")
        return lambda stopping: work_on(jobs[number :: work.threads], work, journal, rng)

    run_threads([share(number) for number in range(work.threads)], lambda: False)
    while not stopping():
        clock.sleep(PAUSE)


if __name__ == "__main__":
    client_main(OnceWork, run)
