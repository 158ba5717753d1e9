"""Puts any system under load from several processes, so that Python's interpreter lock does not limit it."""

import itertools
import multiprocessing
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from multiprocessing.connection import Connection
from typing import Any, Final

from benchmarks.load import Measured, run_blocking
from benchmarks.systems import Target

CLIENTS_IN_A_PROCESS: Final = 16
KEYS: Final = 100  # each client writes to this many, in turn
VALUE_BYTES: Final = 100
TIMEOUT: Final = 120.0  # seconds for a worker to connect, or to finish after its time is over

# Connects to the system, and returns the function that measures it. Its argument is a prefix for its keys.
Job = Callable[[str], Callable[[], Measured]]


class LoadFailed(Exception):
    """A worker could not connect, or a put failed, so there is no figure."""


def closed_loop(target: Target, clients: int, seconds: float, on_ready: Callable[[], None] = lambda: None) -> Measured:
    """Measure the target with client threads, each of which waits for one put before it starts the next.

    Raises LoadFailed.

    `on_ready` is called once all clients are connected, before the first put that counts.
    """
    count = -(-clients // CLIENTS_IN_A_PROCESS)
    shares = [clients // count + (number < clients % count) for number in range(count)]
    with _build_of(target):
        return _run([partial(_blocking, target, share, seconds) for share in shares], seconds, on_ready)


def pipelined(target: Target, seconds: float) -> Measured:
    """Measure the target with one process that keeps many puts outstanding. Raises LoadFailed."""
    with _build_of(target):
        return _run([partial(_pipelined, target, seconds)], seconds, lambda: None)


@contextmanager
def _build_of(target: Target) -> Iterator[None]:
    """Have the processes that are spawned meanwhile import the target's build of raftlog."""
    path = list(sys.path)
    if checkout := getattr(target, "checkout", None):
        sys.path.insert(0, str(checkout))
    try:
        yield
    finally:
        sys.path[:] = path


def _blocking(target: Target, clients: int, seconds: float, name: str) -> Callable[[], Measured]:
    def writer(number: int) -> Callable[[], int]:
        put, counter = target.connect(), itertools.count()

        def write() -> int:
            count = next(counter)  # each value is new, because some systems skip a write that changes nothing
            put(f"{name}-{number}-{count % KEYS}", (b"%08d" % count).ljust(VALUE_BYTES, b"x"))
            return 1

        return write

    return partial(run_blocking, [writer(number) for number in range(clients)], seconds)


def _pipelined(target: Any, seconds: float, name: str) -> Callable[[], Measured]:
    def work() -> Measured:
        began = time.monotonic()
        return Measured(target.pipeline(seconds, VALUE_BYTES), time.monotonic() - began)

    target.pipeline(0.05, VALUE_BYTES)  # opens connections and sessions
    return work


def _run(jobs: Sequence[Job], seconds: float, on_ready: Callable[[], None]) -> Measured:
    context, workers = multiprocessing.get_context("spawn"), {}
    try:
        for number, job in enumerate(jobs):
            ours, theirs = context.Pipe()
            workers[ours] = context.Process(target=_work, args=(theirs, job, f"w{number}"), daemon=True)
            workers[ours].start()
            theirs.close()
        for pipe in workers:
            _receive(pipe, TIMEOUT)
        on_ready()
        for pipe in workers:
            pipe.send(None)
        results: list[Measured] = [_receive(pipe, seconds + TIMEOUT) for pipe in workers]
    finally:
        for pipe, process in workers.items():
            pipe.close()
            process.kill()
            process.join()
    count, cpu = sum(each.count for each in results), sum(each.cpu for each in results)
    latencies = [latency for each in results for latency in each.latencies]
    return Measured(count, max(each.seconds for each in results), latencies, cpu)


def _receive(pipe: Connection, timeout: float) -> Any:
    try:
        answer = pipe.recv() if pipe.poll(timeout) else f"a worker did not respond within {timeout:g} s"
    except EOFError:
        answer = "a worker ended without a result"
    if isinstance(answer, str):
        raise LoadFailed(answer)
    return answer


def _work(pipe: Connection, job: Job, name: str) -> None:
    try:
        measure = job(name)
        pipe.send(None)
        pipe.recv()
        cpu = time.process_time()
        measured = measure()
        measured.cpu = time.process_time() - cpu
        pipe.send(measured)
    except Exception:  # noqa: BLE001  (the parent raises it)
        pipe.send(traceback.format_exc())
