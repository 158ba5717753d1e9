"""One temporary learner after the other, each with a client, for the workload `learners`. For the main thread only."""

import random
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from raftlog.conf.temporary import read_identity
from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetNotReadyReasons
from raftlog.testing.processes import NodeProcess, ProcessCluster, leader_of
from raftlog.utils import clock
from tests.torture import disk_faults
from tests.torture.clients import Clients, Launch

STOPPED, KILLED, FROZEN, RESTARTED = FAULTS = ("stopped", "killed", "frozen until removed", "restarted")
STEP_TIMEOUT: Final = 120.0  # seconds, during which the voters have faults too
LONGEST_WORK: Final = 20.0  # seconds between a learner's first write and its next fault
LONGEST_START: Final = 3.0  # seconds after its start at which a learner may be killed before it has served

Steps = Iterator[None]  # yields whenever it has to wait


class LearnerFailed(Exception):
    """A violation, after which the slot does nothing more."""


class LearnerSlot:
    """Call advance() often. After each fault, the learner or its successor must acknowledge a write."""

    def __init__(
        self,
        name: str,
        cluster: ProcessCluster,
        faults: Iterator[str],
        rng: random.Random,
        launch: Callable[[str, NodeProcess], Launch],
    ) -> None:
        self._name, self._cluster, self._faults, self._rng = name, cluster, faults, rng
        self._generation = 0
        self.node = self._new_learner()
        self.clients = Clients(cluster.directory / "clients", 1, lambda client, _: launch(client, self.node), name)
        self.survived: Counter[str] = Counter()  # by fault
        self.violations: list[str] = []
        self.is_ending = False  # once this is set, the steps end as soon as a learner serves
        self.has_ended = False
        self._steps = self._come_and_go()

    @property
    def node_id(self) -> str:
        """The name that the present learner has chosen, or ""."""
        identity = read_identity(self.node.settings.data_dir)
        return identity.node_id if identity else ""

    def advance(self) -> None:
        self.violations += self.clients.find_dead_processes()
        try:
            next(self._steps)
        except StopIteration:
            self.has_ended = True
        except LearnerFailed as error:
            self.violations.append(f"learner {self.node.node_id} {error}; it printed last:\n{self.node.output(25)}")

    def close(self) -> None:
        self.node.kill()
        self.node.close()
        self.clients.close()

    def _new_learner(self) -> NodeProcess:
        """It runs in a voter's network namespace, and so is cut off together with that voter, even a deposed leader."""
        self._generation += 1
        node = self._cluster.new_temporary_learner(f"{self._name}{self._generation}")
        del self._cluster.nodes[node.node_id]  # the run takes those for voters
        node.command = self._rng.choice(list(self._cluster)).command
        node.run_arguments = ["--temporary"]  # each start chooses another port
        del node.environment[disk_faults.ENVIRONMENT_VARIABLE]
        if self._generation % 3:  # every third one keeps the run's setting, and so may hold a lease
            node.environment["RAFTLOG_LEASES"] = "false"
        return node

    def _come_and_go(self) -> Steps:
        steps_of = {STOPPED: self._stop, KILLED: self._replace, FROZEN: self._freeze, RESTARTED: self._restart}
        yield from self._start()
        yield from self._serve()
        while not self.is_ending:
            fault = next(self._faults)
            yield from steps_of[fault]()
            yield from self._serve()
            self.survived[fault] += 1

    def _start(self) -> Steps:
        self.node.start()
        if self._rng.random() < 0.25:
            yield from self._pass_time(LONGEST_START)
            yield from self._restart()
        yield from self._wait_until(self._is_ready, "become ready")
        self.clients.start()

    def _serve(self) -> Steps:
        before = self._acknowledged()
        # The first of two writes may have been acknowledged before the fault.
        yield from self._wait_until(lambda: self._acknowledged() >= before + 2, "acknowledge writes")
        yield from self._pass_time(LONGEST_WORK)

    # Faults

    def _stop(self) -> Steps:
        self.node.send_signal(signal.SIGTERM)
        yield from self._wait_until(lambda: not self.node.is_running, "stop")
        if code := self.node.wait(0):
            raise LearnerFailed(f"ended with exit code {code} when it was asked to")
        yield from self._replace()

    def _replace(self) -> Steps:
        self.close()
        self.node = self._new_learner()
        yield from self._start()

    def _freeze(self) -> Steps:
        """The client keeps reading meanwhile, as it does during a restart."""
        self.node.pause()
        yield from self._wait_until(self._is_removed, "get removed while it was frozen")
        self.node.resume()

    def _restart(self) -> Steps:
        self.node.kill()
        yield from self._pass_time(LONGEST_START)
        self.node.start()

    # Waiting

    def _pass_time(self, longest: float) -> Steps:
        until = clock.monotonic() + self._rng.uniform(0, longest)
        yield from self._wait_until(lambda: self.is_ending or clock.monotonic() >= until, "wait")

    def _wait_until(self, is_reached: Callable[[], bool], what: str) -> Steps:
        deadline = clock.monotonic() + STEP_TIMEOUT
        while not self.node.has_died:
            if is_reached():
                return
            if clock.monotonic() >= deadline:
                raise LearnerFailed(f"did not {what} within {STEP_TIMEOUT:g} s")
            yield
        raise LearnerFailed(f"ended by itself with exit code {self.node.wait(0)}")

    def _is_ready(self) -> bool:
        try:
            return not self.node.client().send(GetNotReadyReasons(), timeout=0.5)
        except RaftlogError:
            return False

    def _is_removed(self) -> bool:
        statuses = self._cluster.statuses()
        leader = statuses.get(leader_of(statuses) or "")
        return bool(leader and leader["configuration_committed"] and self.node_id not in leader["temporary_learners"])

    def _acknowledged(self) -> int:
        return sum(path.read_text().count("\n") for path in self.clients.directory.glob(f"{self._name}*.ledger"))
