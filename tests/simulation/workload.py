"""The workloads of the simulation: a key-value machine with its clients, or transactions on SQLite."""

import random
from collections.abc import Callable
from typing import Any, Final, Protocol

from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.ports import Outcome
from tests.checkers.history import History
from tests.checkers.linearizability import check
from tests.checkers.models import KeyValueMap
from tests.simulation.clients import SimulatedClient
from tests.simulation.kv_machine import KeyValueMachine, marks_of_transaction
from tests.simulation.kv_worker import KeyValueWorker
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

MAX_CONFIGURATIONS: Final = 200_000  # of the linearizability check


class Machine(Protocol):
    """The state machine of one simulated node, with its disk. It outlives the node's processes."""

    # Called just before each entry takes effect, with (index, term, payload).
    on_entry: Callable[[int, int, bytes], None]

    @property
    def last_applied(self) -> int: ...

    @property
    def last_applied_term(self) -> int: ...

    def when_free(self, action: Callable[[], None]) -> bool:
        """Whether start() and apply() can be called now; else `action` is called once they can."""
        ...

    def start(self) -> None:
        """The node's process begins."""
        ...

    def apply(self, batch: EntryBatch) -> list[Outcome]: ...

    def new_call_queue(self) -> CallQueue:
        """Return the queue for a new process of the node."""
        ...

    def dispatch_calls(self) -> None:
        """Calls are waiting in that queue."""
        ...

    def kill(self) -> None:
        """The node's process ended. Committed transactions stay."""
        ...

    def lose_power(self, rng: random.Random) -> None:
        """The whole host lost power. The last transactions may be lost."""
        ...


class Client(Protocol):
    """Works until the simulation is ending, and then calls `client_finished()`."""

    def start(self) -> None: ...


class Workload(Protocol):
    """One run's."""

    history: History

    def machine(self, node: SimulatedNode) -> Machine:
        """For a node with an empty disk."""
        ...

    def clients(self) -> list[Client]: ...

    def marks_of_transaction(self, payload: bytes) -> int:
        """See LeasePublisher.marks_of_transaction."""
        ...

    def operations(self) -> tuple[int, int]:
        """The number of operations so far, and the number of unknown outcomes."""
        ...

    def check_end(self) -> None:
        """Check the end of a run, when every node has caught up. Raises Violation."""
        ...

    def close(self) -> None: ...


class KeyValueWorkload:
    """Clients write and read a few keys; their history has to be linearizable."""

    marks_of_transaction = staticmethod(marks_of_transaction)

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.history = History()

    def machine(self, node: SimulatedNode) -> Machine:
        return KeyValueMachine(KeyValueWorker(node).dispatch)

    def clients(self) -> list[Client]:
        simulation, profile = self.simulation, self.simulation.profile
        clients: list[Client] = []
        for number in range(profile.clients):
            clients.append(SimulatedClient(simulation, f"c{number}", simulation.rng(f"client {number}")))
        for number in range(profile.readers):
            rng = simulation.rng(f"reader {number}")
            clients.append(SimulatedClient(simulation, f"r{number}", rng, read_share=1.0))
        return clients

    def operations(self) -> tuple[int, int]:
        return len(self.history), sum(operation.is_unknown for operation in self.history)

    def check_end(self) -> None:
        machines: list[Any] = [node.machine for node in self.simulation.serving_nodes()]
        for machine in machines[1:]:
            if machine.values != machines[0].values or machine.sessions != machines[0].sessions:
                raise Violation("machines agree", "after the end, two state machines differ")
        self._read_at_the_end(machines[0].values)
        apply_result = check(self.history, KeyValueMap(), MAX_CONFIGURATIONS)
        if apply_result.counterexample is not None:
            violation = Violation("linearizability", apply_result.counterexample.text())
            violation.html = apply_result.counterexample.html()
            raise violation
        if apply_result.undecided:
            self.simulation.count("histories undecided")

    def _read_at_the_end(self, values: dict[str, Any]) -> None:
        """Add reads of the final state to the history, so that a lost write shows."""
        for key in sorted({operation.key for operation in self.history}):
            operation = self.history.invoke("end", "get", key=key, at=self.simulation.moment())
            self.history.complete(operation, values.get(key), at=self.simulation.moment())

    def close(self) -> None:
        """Nothing to release."""


def configure_django() -> None:
    """Django, and all that needs it, is imported only where it is asked for."""
    from tests.simulation.sql.django_settings import ensure_django

    ensure_django()


def make_workload(name: str, simulation: Simulation) -> Workload:
    if name == "kv":
        return KeyValueWorkload(simulation)
    configure_django()
    from tests.simulation.sql.workload import SqlWorkload

    return SqlWorkload(simulation)


WORKLOADS: Final = ("kv", "sql")
