"""An application's process in virtual time, with the state that raftlog's client keeps per process.

The real client runs in it: sessions, proposals, read rounds and write locks. in_virtual_time() replaces only what the
client takes from the operating system, which is clocks, waiting, threads and random session IDs.
"""

import random
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from math import inf
from types import SimpleNamespace
from typing import Any, ClassVar, Final

from raftlog.client import propose, read_rounds, session
from raftlog.client.answer import PendingAnswer
from raftlog.client.write_lock import ClusterWriteLocks, HeldWriteLock
from raftlog.utils import clock
from tests.simulation.mutation import patched
from tests.simulation.sql.node_connection import NodeConnection
from tests.simulation.sql.worker import Worker, here
lazy from tests.simulation.sql.client import SqlClient

PROPOSAL_TIMEOUTS: Final = (1.0, 2.0, 5.0)  # seconds; each process draws one
PROGRAM: Final = "simulated"  # the real name has a process ID, whose length would change the size of entries


class Process:
    """Its threads run one at a time, and only inside call()."""

    running: ClassVar[Process | None] = None  # None while a node or the simulation itself runs

    def __init__(self, client: SqlClient) -> None:
        self.client = client
        self.simulation = client.simulation
        self.rng = random.Random(client.rng.getrandbits(64))
        self.timeout: float = self.rng.choice(PROPOSAL_TIMEOUTS)
        self.is_dead = False
        self.stopped_until = 0.0  # virtual time
        self.connection = NodeConnection(self)
        self.rounds = read_rounds.ReadRounds(self.connection)
        self.leased_rounds = read_rounds.LeasedRounds(self.rounds)
        self.write_locks: ClusterWriteLocks = _WriteLocks(self)
        self._session: session.ClientSession | None = None
        # Each parked thread -> what it waits for, and until which virtual time.
        self._parked: dict[Worker, tuple[Callable[[], object], float]] = {}
        self._alarm_at = inf
        self._missed: list[Callable[[], object]] = []  # the calls that came while it was stopped

    def spawn(self, main: Callable[[], None]) -> None:
        """Add a thread, which begins during the present or the next call()."""
        self._parked[Worker(main)] = (lambda: True, inf)

    def call(self, function: Callable[[], object] = bool) -> None:
        """Call `function` in this process as soon as it is not stopped, and then run the threads that can continue."""
        if self.is_dead:
            return
        if self._missed or self.simulation.now < self.stopped_until:
            self._missed.append(function)
            return
        with self._switched_in():
            function()
            while (worker := self._next_thread()) is not None:
                del self._parked[worker]
                request = worker.resume()
                if not worker.has_ended:
                    self._parked[worker] = request
        due_at = min((deadline for _, deadline in self._parked.values()), default=inf)
        if due_at < self._alarm_at:
            self._alarm_at = due_at
            self.simulation.after(due_at - self.simulation.now + 1e-9, partial(self._ring, due_at))

    def _next_thread(self) -> Worker | None:
        now = self.simulation.now
        return next((each for each, (is_over, at) in self._parked.items() if at <= now or is_over()), None)

    def _ring(self, due_at: float) -> None:
        if due_at == self._alarm_at:
            self._alarm_at = inf
            self.call()

    @contextmanager
    def _switched_in(self) -> Iterator[None]:
        shared = propose._process
        before = shared.factory, shared.session
        shared.factory, shared.session = lambda: self.connection, self._session
        Process.running = self
        try:
            yield
        finally:
            Process.running, self._session = None, shared.session
            shared.factory, shared.session = before

    def wait_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Park the calling thread for at most `seconds` of its host's clock. Returns whether the condition holds."""
        if not condition() and seconds > 0:
            here.worker.park((condition, self.simulation.now + seconds / self.client.node.clock.rate))
        return bool(condition())

    def sleep(self, seconds: float) -> None:
        self.wait_until(bool, seconds)

    # Faults

    def stop(self, seconds: float) -> None:
        """As SIGSTOP, and SIGCONT after `seconds`."""
        self.stopped_until = max(self.stopped_until, self.simulation.now + seconds)
        self.simulation.after(seconds + 1e-9, self._continue)

    def _continue(self) -> None:
        missed, self._missed = self._missed, []
        for function in missed:
            self.call(function)

    def kill(self) -> None:
        self.is_dead = True
        with self._switched_in():
            while self._parked:
                self._parked.popitem()[0].kill()
        self.connection.close()


def current() -> Process:
    assert Process.running is not None
    return Process.running


class _WriteLocks(ClusterWriteLocks):
    """The real class, whose renewer is a thread of the simulated process."""

    def __init__(self, process: Process) -> None:
        self._start_over()  # without the hooks for forks, which would keep the whole simulation in memory
        self._process, self._program = process, PROGRAM
        self._stopping = SimpleNamespace(wait=process.sleep)  # type: ignore[assignment]

    @property
    def is_holding(self) -> bool:
        return not all(each.is_released for each in self._held)

    def _keep(self, held: HeldWriteLock, user: object) -> None:
        if self._renewer is None:
            self._renewer = self  # type: ignore[assignment]  # so that no real thread is started
            self._process.spawn(self._renew)
        super()._keep(held, user)


@contextmanager
def in_virtual_time() -> Iterator[None]:
    """Make raftlog's client use the clock and the state of the running process."""
    real_time, real_wall_time = clock.monotonic, clock.wall_microseconds

    def monotonic() -> float:
        return Process.running.client.node.local_now() if Process.running else real_time()

    def wall_microseconds() -> int:
        running = Process.running
        return running.client.node.wall_clock.microseconds(running.simulation.now) if running else real_wall_time()

    def wait(answer: PendingAnswer[Any], timeout: float) -> Any:
        current().wait_until(lambda: answer.result is not None, timeout)
        return answer.result

    patches: list[tuple[object, str, object]] = [
        (clock, "monotonic", monotonic),
        (clock, "wall_microseconds", wall_microseconds),
        (clock, "sleep", lambda seconds: current().sleep(seconds)),
        (PendingAnswer, "wait", wait),
        (read_rounds, "_rounds_of", lambda connection: current().rounds),
        (read_rounds, "_leased_rounds_of", lambda rounds: current().leased_rounds),
        (session, "uuid", SimpleNamespace(uuid4=lambda: uuid.UUID(bytes=current().rng.randbytes(16)))),
        (session, "this_program", lambda: PROGRAM),
        (session, "_own_sessions", set()),
    ]
    with ExitStack() as stack:
        for patch in patches:
            stack.enter_context(patched(*patch))
        yield
