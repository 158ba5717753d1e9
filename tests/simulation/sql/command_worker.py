"""The command worker of a simulated host, and its node's dispatcher (rule: commands run once).

The real run_group() runs in a simulated process, which can be stopped and killed like an application's. It outlives its
node, so it may commit the calls of a leader that was deposed long ago.
"""

from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from math import inf
from typing import Any, Final

from django.db import connections, transaction
from msgspec.structs import replace

from raftlog.apply.port import GroupPort
from raftlog.commands.failures import encode_failure
from raftlog.commands.function import CommandFunction
from raftlog.commands.running.group import run_group
from raftlog.commands.running.hooks import Hook
from raftlog.node.worker.dispatcher import LAST_RETRY
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.commands.calls import Call, CallBatch, Report
from raftlog.raft.server.consensus_state import ConsensusState
from tests.simulation.safety import Violation
from tests.simulation.sql import commands
from tests.simulation.sql.attempt import Attempt
from tests.simulation.sql.client import SqlClient
lazy from tests.simulation.simulated_node import SimulatedNode

CRASHED: Final = encode_failure(ChildProcessError("the worker has ended"))
CRASHES: Final = 0.03  # the share of calls that end their worker


class WatchedQueue(CallQueue):
    """Remembers the log time at which each call arrived."""

    def __init__(self, node: SimulatedNode) -> None:
        super().__init__()
        self.arrivals: dict[bytes, int] = {}
        self._node = node

    def add(self, payload: bytes, deadline: float, sender: str, now: float, *, is_resent: bool = False) -> None:
        super().add(payload, deadline, sender, now, is_resent=is_resent)
        self.arrivals[payload[KEY]] = self._node.state.log_time(self._node.local_now())


class Hooks:
    """Replaces the threads for hooks."""

    expecting = nullcontext

    def __init__(self) -> None:
        self.runs: Counter[bytes] = Counter()  # the key of a call -> how often its hook has run

    def submit(self, hooks: list[Hook], key: bytes | None = None) -> None:
        for hook in hooks:
            hook.function()


class CommandWorker(SqlClient):
    """Unlike the other clients, it works until the end of the run, and nothing waits for it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._batches: deque[tuple[ConsensusState, CallBatch]] = deque()  # the first one is running
        self._running: Call | None = None
        self._awaited_by: ConsensusState | None = None  # the process of the node that waits for a report
        self._is_started = False

    def start(self) -> None:
        self.simulation.client_finished()

    def retire(self) -> None:
        if not self.is_retired:
            self.is_retired = True
            self.process.kill()

    def die(self) -> None:
        """As in node/worker/process.py, the running call fails, and the others are run again."""
        failed = [replace(self._running, failure=CRASHED)] if self._running else []
        batches, self._batches, self._running = self._batches, deque(), None
        self._is_started = True  # the next process starts by itself
        super().die()
        for state, _ in batches:
            self._report(state, Report(failed if state is batches[0][0] else []))

    # In the node

    def dispatch(self) -> None:
        state: Any = self.node.state
        if self._awaited_by is state:
            return
        with state.monitor:
            batch = state.take_calls(self.node.local_now())
        if batch is None:
            return
        if any(batch.log_time < state.proposals.calls.arrivals[call.key] for call in batch.calls):
            raise Violation("time is read after a call has arrived", f"{self.name} gets the time {batch.log_time}")
        self._awaited_by = state
        self._batches.append((state, batch))
        self.simulation.after(0.0, self._wake)

    def _wake(self) -> None:
        if not self._is_started:
            self._is_started = True
            self._start(self.process)
        self.process.call()

    def _report(self, to: ConsensusState, report: Report) -> None:
        def receive(state: ConsensusState) -> None:
            if state is to:
                self._awaited_by = None
                state.proposals.calls.update(report, self.node.local_now())
                state.command_work.notify()

        self.simulation.after(0.0, lambda: self.node.serve(receive) if self.node.is_up else None)

    # The main thread of its process

    def _work(self) -> None:
        commands.database.execute = self._execute
        try:
            while self.process.wait_until(lambda: self._batches, inf):
                state, batch = self._batches[0]
                self.attempt = Attempt(self.label, log_time=batch.log_time)
                self.process.sleep(self._duration())
                report = run_group(self.host.alias, batch, self._watch, commands.REGISTRY)
                self.simulation.trace("group", self.label, len(batch.calls), bool(report.problem))
                if report.problem:
                    self.process.sleep(LAST_RETRY * self.rng.random())
                self._batches.popleft()
                self._report(state, report)
        finally:
            connections[self.host.alias].close()
            del connections[self.host.alias]

    def _duration(self) -> float:
        is_long = self.rng.random() < self.workload.profile.long_pauses
        return self.rng.random() * (1.0 if is_long else 0.01)

    @contextmanager
    def _watch(self, call: Call, command: CommandFunction, port: GroupPort) -> Iterator[None]:
        hook = partial(self.workload.hooks.runs.update, [call.key])
        commands.database.notify = partial(transaction.on_commit, hook, self.host.alias)
        self._running = call
        yield
        if self.rng.random() < CRASHES and not self.simulation.is_ending:
            self.simulation.count("workers crashed")
            self.simulation.after(0.0, self.die)
            self.process.sleep(inf)
        self.process.sleep(self._duration())
        self._running = None

    def _execute(self, sql: str, *parameters: Any) -> list[Any]:
        with connections[self.host.alias].cursor() as cursor:
            cursor.execute(sql, parameters)
            return cursor.fetchall() if cursor.description else []
