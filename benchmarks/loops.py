"""The load generator of all benchmarks: closed loops, open loops and pipelines, for any system.

A client is a thread. The clients are spread over worker processes, so that Python's interpreter lock limits no system.
The result has the CPU time of the workers, which shows whether they were the limit all the same.
"""

from __future__ import annotations

import collections
import dataclasses
import math
import multiprocessing
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection
from typing import Any, Literal, Protocol, runtime_checkable

from benchmarks.systems import Client, Pipelines, Target

CLIENTS_IN_A_PROCESS = 16
MAX_PROCESSES = 8
KEYS = 100  # each client writes to so many keys, one after the other
START_TIMEOUT = 120.0  # seconds for all workers to be connected
PATIENCE = 60.0  # seconds beyond the time of the measurement
HEAD_START = 0.2  # seconds between the moment at which all are ready and the beginning
AFTER_ERROR = 0.001  # seconds of pause after an error, so that a client does not spin

Operation = Literal["put", "get"]


class LoadFailed(Exception):
    """A worker could not connect or did not finish, so there is no figure."""


class Histogram:
    """Counts durations in buckets that are 1 % wide. Not thread-safe: each thread has its own, and they are merged."""

    _WIDTH = math.log(1.01)
    _SMALLEST = 1e-6  # seconds

    def __init__(self) -> None:
        self.buckets: collections.Counter[int] = collections.Counter()
        self.count = 0
        self.total = 0.0  # seconds
        self.longest = 0.0  # seconds, exact

    def add(self, seconds: float) -> None:
        self.buckets[int(math.log(seconds / self._SMALLEST) / self._WIDTH) if seconds > self._SMALLEST else 0] += 1
        self.count += 1
        self.total += seconds
        self.longest = max(self.longest, seconds)

    def merge(self, other: Histogram) -> None:
        self.buckets.update(other.buckets)
        self.count += other.count
        self.total += other.total
        self.longest = max(self.longest, other.longest)

    def quantile(self, share: float) -> float:
        """Seconds that `share` (0 to 1) of all durations do not exceed, within 1 %.

        Raises ValueError if there are no durations.
        """
        if not self.count:
            raise ValueError("there are no durations")
        wanted = max(1, math.ceil(share * self.count))
        seen = 0
        for bucket in sorted(self.buckets):
            seen += self.buckets[bucket]
            if seen >= wanted:
                upper = self._SMALLEST * math.exp((bucket + 1) * self._WIDTH)
                return min(upper, self.longest)
        return self.longest


@dataclasses.dataclass
class Measured:
    """The sum of what all clients measured.

    Args:
        count: operations that were acknowledged before the time was over.
        seconds: the length of the measurement.
        latencies: of all operations that began in time. In an open loop they count from the moment at which each was
            due. An operation that never began counts with its wait until the end.
        errors: text of each error -> how often it was raised.
        offered: operations a second that were due, in an open loop.
        cpu: seconds of CPU time of each worker process.
        durations: name -> other durations that the clients timed themselves.
        records: other data that the clients collected, such as the moments of each write.
    """

    count: int = 0
    seconds: float = 0.0
    latencies: Histogram = dataclasses.field(default_factory=Histogram)
    errors: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    offered: float = 0.0
    cpu: list[float] = dataclasses.field(default_factory=list)
    durations: dict[str, Histogram] = dataclasses.field(default_factory=dict)
    records: list[Any] = dataclasses.field(default_factory=list)

    @property
    def per_second(self) -> float:
        return self.count / self.seconds if self.seconds else 0.0

    def steady_rate(self, clients: int) -> float:
        """Operations a second of a closed loop, by their mean latency.

        Unlike `per_second`, it also holds for operations that take about as long as the measurement.
        """
        return clients * self.latencies.count / self.latencies.total if self.latencies.count else 0.0

    @property
    def generator_share(self) -> float:
        """The share of a core that the busiest worker used. Near 1, the load generator was the limit."""
        return max(self.cpu, default=0.0) / self.seconds if self.seconds else 0.0

    def ms(self, share: float) -> float:
        """A quantile of the latencies in milliseconds. Raises ValueError if there are none."""
        return 1000 * self.latencies.quantile(share)

    @property
    def trouble(self) -> str:
        """The most frequent errors, for the note of a row. "" if there were none."""
        kinds = ", ".join(f"{count} × {kind}" for kind, count in self.errors.most_common(3))
        return f"failed: {kinds}" if kinds else ""

    def merge(self, other: Measured) -> None:
        """Add the results of another client or worker of the same measurement."""
        self.count += other.count
        self.seconds = max(self.seconds, other.seconds)
        self.latencies.merge(other.latencies)
        self.errors.update(other.errors)
        self.cpu += other.cpu
        self.records += other.records
        for name, histogram in other.durations.items():
            self.durations.setdefault(name, Histogram()).merge(histogram)


@runtime_checkable
class Reports(Protocol):
    """A client that measures more than the load generator does."""

    def report(self) -> Measured:
        """Return further results, which are merged into those of the load generator."""


def closed_loop(
    target: Target,
    clients: int,
    seconds: float,
    size: int = 100,
    *,
    operation: Operation = "put",
    on_ready: Callable[[], None] = lambda: None,
) -> Measured:
    """Each client starts its next operation when the last one is answered. Raises LoadFailed.

    `on_ready` is called when all clients are connected, before the first operation that counts.
    """
    return merged(run_jobs([Closed(target, n, seconds, size, operation) for n in shares(clients)], on_ready))


def open_loop(
    target: Target, rate: float, clients: int, seconds: float, size: int = 100, *, operation: Operation = "put"
) -> Measured:
    """Start `rate` operations a second in all, evenly, without waiting for earlier answers. Raises LoadFailed.

    A latency counts from the moment at which the operation was due. So it includes the wait for a free client.
    """
    jobs: list[Job] = []
    first = 0
    for n in shares(clients):
        jobs.append(_Open(target, n, seconds, size, operation, first, clients, rate))
        first += n
    measured = merged(run_jobs(jobs))
    measured.offered = rate
    return measured


def pipelined(target: Target, seconds: float, size: int = 100, *, workers: int = 1) -> Measured:
    """Keep many puts unanswered in each worker process, with the target's own pipeline(). Raises LoadFailed."""
    if not isinstance(target, Pipelines):
        raise LoadFailed(f"{type(target).__name__} cannot have many operations outstanding")
    return merged(run_jobs([_Pipeline(target, 1, seconds, size) for _ in range(workers)]))


def merged(results: Sequence[Measured]) -> Measured:
    """The sum of what several workers measured at the same time."""
    whole = Measured()
    for one in results:
        whole.merge(one)
    return whole


def shares(clients: int, in_a_process: int = CLIENTS_IN_A_PROCESS) -> list[int]:
    """How many clients each worker process has."""
    processes = min(MAX_PROCESSES, -(-clients // in_a_process))
    return [clients // processes + (number < clients % processes) for number in range(processes)]


# In the process that measures


def run_jobs(jobs: Sequence[Job], on_ready: Callable[[], None] = lambda: None) -> list[Any]:
    """Run each job in a process of its own. All begin at one moment. Returns their results. Raises LoadFailed."""
    context = multiprocessing.get_context("spawn")
    workers = []
    try:
        for number, job in enumerate(jobs):
            ours, theirs = context.Pipe()
            process = context.Process(target=_worker_main, args=(theirs, job, f"w{number}"), daemon=True)
            process.start()
            theirs.close()
            workers.append((process, ours))
        for _, pipe in workers:
            _receive(pipe, START_TIMEOUT)
        on_ready()
        begin = time.monotonic() + HEAD_START
        for _, pipe in workers:
            pipe.send(begin)
        return [_receive(pipe, jobs[0].seconds + PATIENCE) for _, pipe in workers]
    finally:
        for process, pipe in workers:
            pipe.close()
            process.kill()
            process.join()


def _receive(pipe: Connection, timeout: float) -> Any:
    """Receive an object from a worker. Raises LoadFailed if the worker has sent a traceback, or nothing."""
    try:
        if not pipe.poll(timeout):
            raise LoadFailed(f"a worker did not respond within {timeout:g} s")
        found = pipe.recv()
    except EOFError as error:
        raise LoadFailed("a worker ended without a result") from error
    if isinstance(found, str):
        raise LoadFailed(found)
    return found


# In a worker


def _worker_main(pipe: Connection, job: Job, name: str) -> None:
    try:
        begin_at = job.prepare(name)
        pipe.send(True)
        begin = pipe.recv()
        cpu = time.process_time()
        measured = begin_at(begin)
        measured.cpu = [time.process_time() - cpu]
        pipe.send(measured)
    except BaseException:
        pipe.send(traceback.format_exc())
        raise


@dataclasses.dataclass
class Job:
    """The work of one process. prepare() runs there, and connects. The function that it returns does the work."""

    target: Target
    clients: int
    seconds: float
    size: int

    def prepare(self, name: str) -> Callable[[float], Measured]:
        """Connect, and return a function that works from a given moment on."""
        raise NotImplementedError


@dataclasses.dataclass
class _Pipeline(Job):
    def prepare(self, name: str) -> Callable[[float], Measured]:
        assert isinstance(self.target, Pipelines)
        target = self.target
        target.pipeline(0.05, self.size, name)  # opens connections and sessions

        def work(begin: float) -> Measured:
            time.sleep(max(0.0, begin - time.monotonic()))
            before = time.monotonic()
            count = target.pipeline(self.seconds, self.size, name)
            return Measured(count, time.monotonic() - before)

        return work


@dataclasses.dataclass
class Closed(Job):
    operation: Operation = "put"

    def prepare(self, name: str) -> Callable[[float], Measured]:
        begun: list[float] = []
        go = threading.Event()
        ready = threading.Barrier(self.clients + 1)
        threads = [_ClientThread(self, number, name, ready, go, begun) for number in range(self.clients)]
        for thread in threads:
            thread.start()
        try:
            ready.wait(START_TIMEOUT)
        except threading.BrokenBarrierError:
            causes = [thread.failure for thread in threads if thread.failure is not None]
            raise (causes or [LoadFailed("a client did not connect in time")])[0] from None

        def work(begin: float) -> Measured:
            begun.append(begin)
            go.set()
            whole = Measured(seconds=self.seconds)
            for thread in threads:
                thread.join()
                if thread.failure is not None:
                    raise thread.failure
                whole.merge(thread.measured)
            return whole

        return work

    def due(self, number: int, turn: int, begin: float) -> float:
        """The moment at which an operation of a client is due. A closed loop does not use it."""
        return begin

    @property
    def is_paced(self) -> bool:
        return False


@dataclasses.dataclass
class _Open(Closed):
    first: int = 0  # number of this worker's first client among all
    all_clients: int = 1
    rate: float = 1.0

    def due(self, number: int, turn: int, begin: float) -> float:
        return begin + (self.first + number + turn * self.all_clients) / self.rate

    @property
    def is_paced(self) -> bool:
        return True


class _ClientThread(threading.Thread):
    def __init__(
        self, job: Closed, number: int, worker: str, ready: threading.Barrier, go: threading.Event, begun: list[float]
    ) -> None:
        super().__init__(name=f"client-{number}", daemon=True)
        self.job = job
        self.number = number
        self.keys = [f"{worker}-{number}-{key}" for key in range(KEYS)]
        self.ready = ready
        self.go = go
        self.begun = begun
        self.measured = Measured(seconds=job.seconds)
        self.failure: BaseException | None = None

    def run(self) -> None:
        try:
            client = self.job.target.connect()
            value = b"x" * self.job.size
            # These puts are not counted. They open connections and sessions, and later gets find their keys.
            for key in self.keys[: 1 if self.job.operation == "put" else KEYS]:
                client.put(key, value)
            self.ready.wait(START_TIMEOUT)
            self.go.wait()
            self.work(client, value)
            if isinstance(client, Reports):
                self.measured.merge(client.report())
            client.close()
        except BaseException as error:  # noqa: BLE001 - handed to the thread that waits for this one
            self.failure = error
            self.ready.abort()

    def work(self, client: Client, value: bytes) -> None:
        job, measured, keys = self.job, self.measured, self.keys
        begin = self.begun[0]
        end = begin + job.seconds

        def get(turn: int) -> object:
            return client.get(keys[turn % KEYS])

        def put(turn: int) -> None:
            # Each value is new, because some systems do not sync a write that changes nothing.
            client.put(keys[turn % KEYS], (b"%08d" % turn + value)[: len(value)])

        do: Callable[[int], object] = get if job.operation == "get" else put
        time.sleep(max(0.0, begin - time.monotonic()))
        turn = 0
        while (now := time.monotonic()) < end:
            started = job.due(self.number, turn, begin) if job.is_paced else now
            if started >= end:
                break
            if started > now:
                time.sleep(started - now)
            try:
                do(turn)
            except Exception as error:  # noqa: BLE001 - whatever a system's client raises is counted, and shown
                measured.errors[f"{type(error).__name__}: {error}"[:100]] += 1
                time.sleep(AFTER_ERROR)
            else:
                ended = time.monotonic()
                measured.latencies.add(ended - started)
                measured.count += ended <= end
            turn += 1
        if job.is_paced:  # operations that were due and never began
            while (due := job.due(self.number, turn, begin)) < end:
                measured.latencies.add(end - due)
                turn += 1
