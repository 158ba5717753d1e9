"""An application process of the workload `sick-host`. Each thread repeats one kind of call, whatever the errors."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raftlog.utils import clock
from tests.torture.worker_threads import client_main, run_threads

LOCK_TIMEOUT: Final = 5.0  # seconds; Django's default
THINK: Final = 0.02  # seconds between two calls of a thread


class Work(msgspec.Struct):
    """The work of a process, which clients.py sends as one line of JSON."""

    host: str
    directory: str


def run(work: Work, stopping: Callable[[], bool]) -> None:
    from django.db import OperationalError, close_old_connections, connection, transaction

    from tests.torture.torture_site.models import Hit, Job

    def read_and_write() -> None:
        with transaction.atomic():
            hit = Hit.objects.get()
            hit.count += 1
            hit.save()

    def repeat(call: Callable[[], object], is_write: bool, stopping: Callable[[], bool]) -> None:
        while not stopping():
            close_old_connections()
            began_at, error = clock.monotonic(), ""
            try:
                call()
            except OperationalError as raised:
                error = f"{type(raised).__name__}: {raised}"
            calls.write(json.dumps([work.host, is_write, began_at, clock.monotonic(), error]) + "\n")
            if call is read_and_write and not error:
                Path(work.directory, f"{work.host}.written").write_text(str(began_at))
            clock.sleep(THINK)
        connection.close()

    connection.settings_dict["OPTIONS"] |= {"transaction_mode": "IMMEDIATE", "timeout": LOCK_TIMEOUT}
    kinds: list[tuple[Callable[[], object], bool]] = [
        (read_and_write, True),
        (partial(Job.objects.create, reference=work.host), True),
        (lambda: Job.objects.filter(pk=1).update(reference=str(clock.monotonic())), True),
        (Hit.objects.count, False),
    ]
    with Path(work.directory, f"{work.host}.calls").open("a", buffering=1) as calls:
        run_threads([partial(repeat, *kind) for kind in kinds], stopping)


if __name__ == "__main__":
    client_main(Work, run)
