"""Clients in threads of this process, and the floor that no replicated write can go below.

The floor is one message through a Daphne consumer and back, plus one synced write to the disk. A figure means little on
its own, because machines differ. Its ratio to the floor of the same run can be compared.
"""

import os
import queue
import socket
import statistics
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec
from websockets.sync.client import ClientConnection, connect

from raftlog.exceptions import RaftlogError
from raftlog.raft.consensus.entries import PLAIN, client_payload
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.server.ports import APPLIED, Outcome, Proposer
from raftlog.testing.processes import free_ports
from raftlog.utils import clock

TIMEOUT = 20.0  # seconds for one proposal
MESSAGE_BYTES = 256
FILE_BYTES = 4 << 20
WARM_UP = 50  # measurements of the floor that are not counted

ECHO_SERVER = """
import sys
from daphne.server import Server

async def application(scope, receive, send):
    await receive()
    await send({"type": "websocket.accept"})
    while (event := await receive())["type"] == "websocket.receive":
        await send({"type": "websocket.send", "bytes": event["bytes"]})

Server(application, endpoints=[f"tcp:{sys.argv[1]}:interface=127.0.0.1"], signal_handlers=False).run()
"""


class Measured(msgspec.Struct):
    """The result of one load.

    `count` writes were acknowledged within `seconds`. `latencies` has the seconds of each, if they were timed.
    """

    count: int
    seconds: float
    latencies: list[float] = []
    cpu: float = 0.0  # seconds that the clients' processes used, if loops.py has started them

    @property
    def per_second(self) -> float:
        return self.count / self.seconds

    def ms(self, share: float) -> float | None:
        """Return a quantile of the latencies in milliseconds, or None if there are no latencies."""
        return round(1000 * quantile(self.latencies, share), 3) if self.latencies else None


def quantile(values: list[float], share: float) -> float:
    """Return the value that `share` (0 to 1) of all values do not exceed. Raises IndexError if there are no values."""
    return sorted(values)[min(len(values) - 1, int(share * len(values)))]


# The load


def payload_maker(value_bytes: int) -> Callable[[], bytes]:
    """Return a function that makes the next payload of a new session, for one thread.

    A node with a database refuses these payloads.
    """
    session, body = os.urandom(16), b"x" * value_bytes
    sequence = 0

    def make() -> bytes:
        nonlocal sequence
        sequence += 1
        return client_payload(PLAIN, session, sequence, 0, body)

    return make


def check_applied(outcomes: list[Outcome]) -> int:
    """Return how many outcomes there are. Raises RaftlogError if one was not applied: the figure would be wrong."""
    for outcome in outcomes:
        if outcome.status != APPLIED:
            raise RaftlogError(f"a proposal of the benchmark ended with status {outcome.status}: {outcome.result!r}")
    return len(outcomes)


def one_by_one(proposer: Proposer, value_bytes: int) -> Callable[[], int]:
    """Return a function that proposes one payload and waits until it is applied, for one thread."""
    make = payload_maker(value_bytes)
    answers: queue.SimpleQueue[list[Outcome]] = queue.SimpleQueue()

    def propose() -> int:
        proposer.propose([make()], TIMEOUT, answers.put)
        return check_applied(answers.get())

    return propose


def run_blocking(writes: list[Callable[[], int]], seconds: float) -> Measured:
    """Call each function again and again for `seconds`, each in a thread of its own. Raises what a function raises.

    A function returns how many writes it has made. Its first call opens connections, and is not counted.
    """
    counts, latencies, errors = [0] * len(writes), list[float](), list[BaseException]()
    began = 0.0

    def note_start() -> None:
        nonlocal began
        began = clock.monotonic()

    start = threading.Barrier(len(writes), action=note_start)

    def work(number: int) -> None:
        try:
            writes[number]()
            start.wait()
            before = began
            while before < began + seconds:
                counts[number] += writes[number]()
                after = clock.monotonic()
                latencies.append(after - before)
                before = after
        except threading.BrokenBarrierError:
            pass  # another thread has failed, and its error is raised below
        except BaseException as error:  # noqa: BLE001 - raised below, in the thread of the caller
            errors.append(error)
            start.abort()

    threads = [threading.Thread(target=work, args=[number], name=f"client-{number}") for number in range(len(writes))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return Measured(sum(counts), clock.monotonic() - began, latencies)


def run_pipelined(
    proposer: Proposer, seconds: float, value_bytes: int, *, window: int = 8192, batch: int = 256
) -> Measured:
    """Keep up to `window` payloads unanswered, from one thread. Each call hands over `batch` payloads."""
    make = payload_maker(value_bytes)
    answers: queue.SimpleQueue[list[Outcome]] = queue.SimpleQueue()
    began = clock.monotonic()
    unanswered = count = 0
    while (working := clock.monotonic() < began + seconds) or unanswered:
        while working and unanswered + batch <= window:
            proposer.propose([make() for _ in range(batch)], TIMEOUT, answers.put)
            unanswered += batch
        applied = check_applied(answers.get())
        unanswered -= applied
        count += applied
    return Measured(count, clock.monotonic() - began)


# The floor


def consumer_round_trip(seconds: float) -> float:
    """Return the median seconds that a message takes to a Daphne consumer in another process, and back."""
    [port] = free_ports(1)
    server = subprocess.Popen([sys.executable, "-c", ECHO_SERVER, str(port)], stdout=subprocess.DEVNULL)
    try:
        with connected(port) as connection:

            def round_trip() -> None:
                connection.send(b"x" * MESSAGE_BYTES)
                connection.recv()

            return median_seconds(round_trip, seconds)
    finally:
        server.kill()
        server.wait()


def connected(port: int, timeout: float = 15.0) -> ClientConnection:
    """Open a WebSocket to a server that may still be starting. Raises OSError after `timeout` seconds."""
    deadline = clock.monotonic() + timeout
    while True:
        try:
            # The socket is passed in, so that no proxy of the environment is used.
            raw = socket.create_connection(("127.0.0.1", port))
            return connect(f"ws://127.0.0.1:{port}/", compression=None, sock=raw)
        except OSError:
            if clock.monotonic() > deadline:
                raise
            clock.sleep(0.05)


def sync_of_a_small_append(directory: Path, seconds: float) -> float:
    """Return the median seconds that it takes to write 256 bytes and sync them.

    The file has its full size beforehand, as a log segment has.
    """
    files = RealFileSystem()
    path = str(directory / "floor")
    file = files.create(path, FILE_BYTES)
    try:
        file.pwrite(bytes(FILE_BYTES), 0)
        file.sync()
        offset = 0

        def append() -> None:
            nonlocal offset
            file.pwrite(b"x" * MESSAGE_BYTES, offset)
            file.sync()
            offset = (offset + MESSAGE_BYTES) % FILE_BYTES

        return median_seconds(append, seconds)
    finally:
        file.close()
        files.remove(path)


def median_seconds(action: Callable[[], None], seconds: float) -> float:
    """Repeat the action for `seconds`, and return the median time that it took."""
    for _ in range(WARM_UP):
        action()
    taken = []
    before = clock.monotonic()
    end = before + seconds
    while before < end:
        action()
        after = clock.monotonic()
        taken.append(after - before)
        before = after
    return statistics.median(taken)
