"""The frame of every client process: its worker threads, and its end when stdin is closed."""

import os
import sys
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from raftlog.utils import clock
from tests.torture.records import Broken, Recorder

ACKNOWLEDGED = "acknowledged"


def run_threads(
    works: Sequence[Callable[[Callable[[], bool]], None]],
    stopping: Callable[[], bool],
    recorder: Recorder | None = None,
) -> None:
    """Call each function in a thread, with a function that says when to stop.

    If one raises an error, all stop. The error is written to the recorder, and raised again.
    """
    errors: list[BaseException] = []

    def main(work: Callable[[Callable[[], bool]], None]) -> None:
        try:
            work(lambda: stopping() or bool(errors))
        except BaseException as error:
            errors.append(error)
            raise

    threads = [threading.Thread(target=main, args=(work,), name=f"worker-{n}") for n, work in enumerate(works)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        if recorder is not None:
            recorder.write(Broken(clock.monotonic(), f"the client itself failed: {errors[0]!r}"))
        raise errors[0]


def note_acknowledged(directory: str) -> None:
    """Tell the run that the cluster has just acknowledged a write. All clients overwrite one number of fixed width."""
    file = os.open(Path(directory, ACKNOWLEDGED), os.O_WRONLY | os.O_CREAT)
    os.write(file, b"%020.6f" % clock.monotonic())
    os.close(file)


def client_main[Work](kind: type[Work], run: Callable[[Work, Callable[[], bool]], None]) -> None:
    """The main function of a client process. The first line of stdin is its work, as JSON."""
    work = msgspec.json.decode(sys.stdin.readline(), type=kind)
    import django

    django.setup()
    stopping = threading.Event()

    def wait_for_the_end() -> None:
        sys.stdin.read()
        stopping.set()

    threading.Thread(target=wait_for_the_end, name="stdin", daemon=True).start()
    run(work, stopping.is_set)
    os._exit(0)  # only daemon threads and sockets are left
