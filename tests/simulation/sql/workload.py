"""Transactions and commands on real SQLite databases, through the real backend, capture, certification and apply.

These promises are checked, besides those of safety.py:

1. Databases at the same index are equal.
2. An entry has the same apply result on every node, and on a node that applies the log entry by entry.
3. The applied transactions are run again on a plain SQLite database, one by one in the order of the log. They see the
   same rows and make the same changes.
4. Each transaction saw one state: that of the entry on which it is based.
5. A transaction is refused only if an entry that it could not know of had an effect.
6. An acknowledged entry is in the log exactly once. A refused one had no effect. Under one idempotency key one entry
   has an effect, and all callers get its result.
7. Auto-increment keys are in order, and none is used twice (key_order.py).
8. No application sees an error that the documentation does not name.
9. No read is stale. Every query and every transaction sees each change that any host had applied when it began, which
   includes every acknowledged one. Each entry marks the tables whose rows it changes on plain SQLite.
10. The write lock has one holder (holders.py).
11. A call of a command sees a log time from after its arrival (command_worker.py).
12. A call ends once, in the term that it has seen, with the result that it has by itself at that place in the log. Its
    hook runs at most once, and only if the call had an effect.

1, 2 and 8 to 11 are checked during the run, and the others at its end (serial.py).
"""

import contextlib
import os
import random
import shutil
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raftlog.apply.batch import Entry
from raftlog.apply.transactions.changed_tables import marks_of_transaction
from raftlog.backends.sqlite3.optimistic import hold_watch
from raftlog.commands.running import group
from raftlog.raft.consensus.entries import CLIENT_KINDS, KEY, OPEN_SESSION, EntryBatch
from raftlog.raft.server.ports import APPLIED, Outcome
from tests.checkers.history import History
from tests.simulation.mutation import patched
from tests.simulation.safety import Violation
from tests.simulation.sql.attempt import Attempt, Call, Ending
from tests.simulation.sql.client import SqlClient
from tests.simulation.sql.command_worker import CommandWorker, Hooks
from tests.simulation.sql.holders import Holders
from tests.simulation.sql.host import Host
from tests.simulation.sql.keys import allocate_keys
from tests.simulation.sql.machine import SqlMachine, describe_outcome, difference
from tests.simulation.sql.process import in_virtual_time
from tests.simulation.sql.serial import check_serial
from tests.simulation.sql.write_lock import Watchdog
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation
lazy from tests.simulation.workload import Client, Machine

MEMORY = "/dev/shm"
CONTENDED = 0.15  # the share of runs


@dataclass(slots=True)
class SqlProfile:
    """The random settings of one run. A share is a part of the clients' work."""

    clients_per_host: int
    command_share: float
    schema_share: float
    read_share: float
    ticket_share: float
    # The share of programs that may take the cluster's write lock before they write.
    write_lock_share: float
    # The share of programs before which all applications of the host are killed.
    application_kills: float
    checkpoint_every: int  # batches
    long_pauses: float  # the share of the pauses within transactions that are long
    lock_timeout: float  # seconds: OPTIONS["timeout"]


def draw_sql_profile(rng: random.Random) -> SqlProfile:
    return SqlProfile(
        clients_per_host=rng.choice((1, 2, 2, 3)),
        command_share=rng.choice((0.1, 0.25, 0.5)),
        schema_share=rng.choice((0.0, 0.05, 0.2)),
        read_share=rng.choice((0.05, 0.2, 0.7)),
        ticket_share=rng.choice((0.0, 0.2, 0.8)),
        write_lock_share=rng.choice((0.0, 0.1, 0.6)),
        application_kills=rng.choice((0.0, 0.01, 0.05)),
        checkpoint_every=rng.choice((4, 16, 64)),
        long_pauses=rng.choice((0.0, 0.03, 0.15)),
        lock_timeout=rng.choice((0.3, 5.0)),
    )


class SqlWorkload:
    """Implements Workload (simulation/workload.py)."""

    marks_of_transaction = staticmethod(marks_of_transaction)

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.history = History()
        self.profile = draw_sql_profile(simulation.rng("sql"))
        # Whether nearly all work is commands on the same few rows.
        self.is_contended = simulation.rng("contended").random() < CONTENDED
        if self.is_contended:
            self.profile = replace(self.profile, clients_per_host=3, command_share=0.9)
        self.keys = allocate_keys(simulation.rng("idempotency keys"))
        self.attempts: list[Attempt] = []
        # The key of a payload -> its attempt
        self.proposed: dict[bytes, Attempt] = {}
        self.entries: dict[int, Entry] = {}
        # The index of an entry -> its outcome on the first node that applied it
        self.outcomes: dict[int, Outcome] = {}
        # (entry, what was compared) -> (the first node that was there, its state)
        self._states: dict[tuple[int, str], tuple[str, Any]] = {}
        self._hosts: list[Host] = []  # all of the run, with those whose disk was lost
        # Node -> its present host and state machine.
        self._host_of: dict[str, Host] = {}
        self._machines: dict[str, SqlMachine] = {}
        where = MEMORY if os.path.isdir(MEMORY) else None
        self._directory = Path(tempfile.mkdtemp(prefix="raftlog-simulation-", dir=where))
        self._newest_change = 0
        # An entry -> the queries that had to see it, and ran by a lease on a host that lacked it
        self.queries_behind: dict[int, list[tuple[Call, Attempt]]] = {}
        self.holders = Holders(self)
        self.hooks = Hooks()
        self._patches = contextlib.ExitStack()
        self._patches.enter_context(patched(group, "hook_threads", self.hooks))
        for patch in (in_virtual_time(), patched(hold_watch, "watchdog", Watchdog()), self.holders.watching()):
            self._patches.enter_context(patch)

    def machine(self, node: SimulatedNode) -> Machine:
        number = len(self._hosts)
        old = self._host_of.get(node.node_id)
        if old is not None:
            old.close()
        alias = f"simulated_{number}_{node.node_id}"
        host = Host(self, alias, self._directory / f"{number}.sqlite3")
        self._hosts.append(host)
        self._host_of[node.node_id] = host
        worker = CommandWorker(self, node, host, f"{node.node_id}-worker", self.simulation.rng(f"worker {number}"))
        host.clients.append(worker)
        machine = SqlMachine(self, host, worker, self.simulation.rng(f"machine {number}"))
        self._machines[node.node_id] = machine
        return machine

    def clients(self) -> list[Client]:
        clients: list[Client] = []
        for node in self.simulation.nodes_in_order:
            host = self._host_of[node.node_id]
            for number in range(self.profile.clients_per_host):
                name = f"{node.node_id}-{number}"
                client = SqlClient(self, node, host, name, self.simulation.rng(f"application {name}"))
                host.clients.append(client)
            clients += host.clients
        return clients

    def is_set_up(self, host: Host) -> bool:
        return bool(host.reader.execute("SELECT 1 FROM sqlite_master WHERE name = 'counter'").fetchall())

    def applied(self, batch: EntryBatch, outcomes: list[Outcome]) -> None:
        """Note the outcomes of a node's entries. Raises Violation if another node had another outcome."""
        remaining = (outcome for outcome in outcomes if not self.is_call(outcome.key))
        for index in range(batch.first_index, batch.last_index + 1):
            payload = self.entries[index].payload
            if payload[0] in CLIENT_KINDS:
                outcome = next(remaining)
                if index not in self.outcomes:
                    self.outcomes[index] = outcome
                    self.holders.entry_applied(index, payload)
                known = self.outcomes[index]
                if known != outcome or outcome.key != payload[KEY]:
                    text = f"entry {index}: {describe_outcome(known)}; on another node: {describe_outcome(outcome)}"
                    raise Violation("apply results agree", text)
                if outcome.status == APPLIED and payload[0] != OPEN_SESSION:
                    self._newest_change = max(self._newest_change, index)

    def is_call(self, key: bytes) -> bool:
        return key in self.proposed and bool(self.proposed[key].command)

    def newest_change(self) -> int:
        """The newest transaction or command that any host has applied."""
        return self._newest_change

    def compare(self, index: int, what: str, who: str, state: dict[str, Any]) -> None:
        """Raises Violation if another database was different at the same index."""
        other, known = self._states.setdefault((index, what), (who, state))
        if known != state:
            raise Violation(
                "databases equal", f"at entry {index}, {what} of {other} and {who}: {difference(known, state)}"
            )

    def operations(self) -> tuple[int, int]:
        return len(self.attempts), sum(attempt.ending is Ending.UNKNOWN for attempt in self.attempts)

    def check_end(self) -> None:
        for node in self.simulation.nodes_in_order:
            if not node.is_wiped:
                self._machines[node.node_id].compare_all()
        check_serial(self)

    def end_state(self) -> tuple[int, dict[str, Any]]:
        """The last index, and the contents of a database there."""
        index = max(index for index, what in self._states if what == "contents")
        return index, self._states[index, "contents"][1]

    def close(self) -> None:
        with contextlib.ExitStack() as stack:
            stack.push(self._patches)
            stack.callback(shutil.rmtree, self._directory)
            for node_id, host in self._host_of.items():
                stack.callback(host.close)
                stack.callback(self._machines[node_id].kill)
