"""Clients of a simulated cluster propose and read through any node, and record the answers.

A client repeats a proposal on another node, with the same session and sequence number. In runs with leases, most
reads do what a query does (client/freshness.py). If the clocks are wrong, those are left out of the history.
"""

import random
from typing import Any, Final

from raftlog.raft.consensus.entries import COMMAND, OPEN_SESSION, PLAIN, TRANSACTION, client_payload
from raftlog.raft.server.ports import APPLIED, REFUSED, Outcome
from raftlog.raft.server.table_marks import mark_of
from tests.checkers.history import Operation
from tests.simulation.kv_machine import command_body, decode_answer
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

GIVE_UP_AFTER: Final = (1.0, 8.0)  # virtual seconds, drawn for each operation
QUERY_TIME: Final = 0.05  # virtual seconds after a read by lease, or such reads would use up a run's events
MAX_ITEMS: Final = 12  # a longer list is replaced, and not appended to


class SimulatedClient:
    """Does one operation after another. If it gives one up, the outcome is unknown, and the client's session ends."""

    def __init__(
        self, simulation: Simulation, name: str, rng: random.Random, *, read_share: float | None = None
    ) -> None:
        self.simulation = simulation
        self.read_share = simulation.profile.read_share if read_share is None else read_share
        self.name = name
        self.rng = rng
        # How many sessions it has begun after the first one. _new_session() sets the three fields below back.
        self.generation = 0
        self.session = b""
        self.session_is_open = False
        self.sequence = 0
        self.node: SimulatedNode = rng.choice(simulation.nodes_in_order)
        # The operation that has no answer yet, and the payload that it proposes.
        self.operation: Operation | None = None
        self.payload = b""
        self.accepts_lease = False  # whether the present read does
        # The number of the present operation. The client ignores answers to earlier ones.
        self.number = 0
        self.give_up_at = 0.0  # the virtual time after which the present operation is given up
        self.last_seen: dict[str, Any] = {}  # key -> its last known value, which a compare_and_set expects
        self._new_session()

    @property
    def label(self) -> str:
        return f"{self.name}.{self.generation}" if self.generation else self.name

    def start(self) -> None:
        self._think()

    def _new_session(self) -> None:
        self.generation += 1
        self.session = self.rng.randbytes(16)
        self.session_is_open = False
        self.sequence = 0

    def _think(self, at_least: float = 0.0) -> None:
        self.simulation.after(at_least + self.rng.expovariate(1 / self.simulation.profile.think_time), self._begin)

    def _begin(self) -> None:
        if self.simulation.is_ending:
            self.simulation.client_finished()
            return
        rng, simulation = self.rng, self.simulation
        self.number, self.accepts_lease = self.number + 1, False
        if rng.random() < 0.2:
            self._choose_node()
        self.give_up_at = simulation.now + rng.uniform(*GIVE_UP_AFTER)
        if not self.session_is_open and self.read_share < 1:
            self.operation = None
            self.payload = client_payload(OPEN_SESSION, self.session, 0, 0, b"")
        else:
            key = f"k{rng.randrange(simulation.profile.keys)}"
            if rng.random() < self.read_share:
                self.begin_read(key)
                return
            self.begin_command(key, *self._draw_action(key))
        self._attempt()

    def _draw_action(self, key: str) -> tuple[str, Any]:
        rng = self.rng
        token = f"{self.label}:{self.sequence + 1}"
        seen = self.last_seen.get(key)
        if isinstance(seen, tuple) and len(seen) >= MAX_ITEMS:
            return "put", token
        action = rng.choice(("append", "append", "append", "put", "compare_and_set", "delete", "get"))
        if action in ("append", "put"):
            return action, token
        return action, (seen, token) if action == "compare_and_set" else None

    def _choose_node(self) -> None:
        """Choose a node. At the end of a run, choose only members: a node with an empty disk would never answer."""
        if self.rng.random() < 0.8:
            simulation = self.simulation
            nodes = simulation.nodes_in_order
            if simulation.is_ending or len(nodes) > simulation.options.nodes:
                nodes = simulation.serving_nodes() or nodes
            self.node = self.rng.choice(nodes)

    # Commands

    def begin_command(self, key: str, action: str, argument: Any) -> None:
        self.sequence += 1
        largest = self.simulation.profile.largest_padding
        body = command_body(key, action, argument, self.rng.randrange(largest + 1))
        # The client makes one proposal at a time, so that all lower sequence numbers have their answers.
        self.payload = client_payload(self._draw_kind(), self.session, self.sequence, self.sequence, body)
        self.operation = self.simulation.history.invoke(
            self.label, action, argument, key=key, at=self.simulation.moment()
        )

    def _draw_kind(self) -> int:
        """A worker has one entry under way at a time, so calls alone would leave few entries uncommitted."""
        if self.simulation.profile.has_leases:  # the entry of a call marks all tables, which stops reads by lease
            return TRANSACTION if self.rng.random() < 0.9 else COMMAND
        return PLAIN if self.rng.random() < 0.7 else COMMAND

    def _attempt(self) -> None:
        number, rng, simulation = self.number, self.rng, self.simulation
        if simulation.now > self.give_up_at and not simulation.is_ending:
            self._give_up()
            return
        wait_timeout = rng.uniform(0.2, 2.0)
        if self.node.is_up:
            self.node.propose(self.payload, wait_timeout, lambda outcomes: self._answered(number, outcomes))
        else:
            wait_timeout = rng.uniform(0.02, 0.2)
        simulation.after(wait_timeout * 1.2, lambda: self._still_waiting(number))

    def _still_waiting(self, number: int) -> None:
        """No answer has come in time. Send the same proposal again, mostly through another node."""
        if number == self.number:
            self._choose_node()
            self._attempt()

    def _answered(self, number: int, outcomes: list[Outcome]) -> None:
        if number != self.number:
            return
        (outcome,) = outcomes
        if outcome.status == REFUSED:
            raise Violation("exactly once", f"{self.label} was told that its session is unknown, which it had opened")
        if outcome.status != APPLIED:
            return  # not proposed (as with Overloaded), or unknown: the client repeats the proposal later
        self._finish(decode_answer(outcome.result))

    def _finish(self, answer: Any) -> None:
        self.number += 1
        operation = self.operation
        if operation is None:
            self.session_is_open = True
        elif self.accepts_lease and self.simulation.profile.has_wrong_clocks:
            self.simulation.history.forget(operation)
        else:
            self.simulation.history.complete(operation, answer, at=self.simulation.moment())
            self._remember(operation, answer)
            if self.node.is_temporary:
                self.simulation.count("reads on learners" if operation.action == "get" else "writes on learners")
        self._think(QUERY_TIME if self.accepts_lease else 0.0)

    def _remember(self, operation: Operation, answer: Any) -> None:
        key = operation.key
        if operation.action in ("get", "append", "read"):
            self.last_seen[key] = answer
        elif operation.action == "put":
            self.last_seen[key] = operation.argument
        elif operation.action == "delete":
            self.last_seen[key] = None

    def _give_up(self) -> None:
        self.number += 1
        self.simulation.count("given up")
        self._new_session()
        self._think()

    # Linearizable reads

    def begin_read(self, key: str) -> None:
        self.operation = self.simulation.history.invoke(self.label, "get", key=key, at=self.simulation.moment())
        self.accepts_lease = self.simulation.profile.has_leases and self.rng.random() < 0.7
        self._attempt_read()

    def _read_by_lease(self, node: SimulatedNode, key: str) -> bool:
        """Read without asking the node, if a page allows it. That may be the page of a process that has ended."""
        pages = node.leases.pages
        page = self.rng.choice(pages) if self.rng.random() < 0.5 else pages[-1]
        lease = page.read()
        if lease is None or lease.marks & mark_of(key):
            return False
        simulation, machine = self.simulation, node.machine
        simulation.count("reads by lease")
        simulation.counters["reads by lease on learners"] += node.is_temporary
        simulation.counters["reads by lease while other keys are marked"] += bool(lease.marks)
        simulation.counters["reads by lease of a node that is not running"] += node.is_blocked or not node.is_up
        self._finish(machine.read(key))  # type: ignore[attr-defined]
        return True

    def _attempt_read(self) -> None:
        number, rng, simulation = self.number, self.rng, self.simulation
        operation = self.operation
        assert operation is not None
        if simulation.now > self.give_up_at and not simulation.is_ending:
            simulation.history.forget(operation)
            self.number += 1
            self._think()
            return
        node = self.node
        accepts_lease = self.accepts_lease and not node.leases.is_idle
        if accepts_lease and node.leases.pages and self._read_by_lease(node, operation.key):
            return
        wait_timeout = rng.uniform(0.2, 1.0)
        if node.is_up:
            committed = 0 if accepts_lease and simulation.profile.has_wrong_clocks else len(simulation.safety.committed)
            node.read(
                wait_timeout,
                lambda index, reason: self._read_answered(number, node, index, committed),
                accepts_lease=accepts_lease,
            )
        simulation.after(wait_timeout * 1.2, lambda: self._read_still_waiting(number))

    def _read_still_waiting(self, number: int) -> None:
        if number == self.number:
            self._choose_node()
            self._attempt_read()

    def _read_answered(self, number: int, node: SimulatedNode, index: int, committed: int) -> None:
        if index and index < committed:
            raise Violation(
                "reads are fresh", f"{self.label} may read at {index}; {committed} entries were committed when it asked"
            )
        if number == self.number and index:
            assert self.operation is not None
            machine: Any = node.machine  # a KeyValueMachine
            self._finish(machine.read(self.operation.key))
