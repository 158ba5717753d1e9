"""An application on a simulated host, which runs one transaction or command after another."""

import random
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from django.db import connections

from raftlog.client.effects import Effects
from raftlog.client.propose import EntryProposal
from raftlog.commands.values import codec
from raftlog.exceptions.base import NotInLog
from raftlog.raft.consensus.entries import COMMAND, KEY, SCHEMA, TRANSACTION
from raftlog.raft.server.ports import APPLIED, FAILED, UNKNOWN
from tests.simulation.sql import steps
from tests.simulation.sql.attempt import Attempt, Ending
from tests.simulation.sql.process import Process
from tests.simulation.sql.program import Program
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.sql.host import Host
lazy from tests.simulation.sql.workload import SqlWorkload

KINDS: Final = {COMMAND: "commands", TRANSACTION: "transactions", SCHEMA: "schema changes"}
ENDINGS: Final = {APPLIED: Ending.APPLIED, FAILED: Ending.INTEGRITY, UNKNOWN: Ending.UNKNOWN}


class SqlClient:
    """It has one process at a time, and gets a new one when that is killed."""

    def __init__(self, workload: SqlWorkload, node: SimulatedNode, host: Host, name: str, rng: random.Random) -> None:
        self.workload = workload
        self.simulation = workload.simulation
        self.node = node
        self.host = host
        self.name = name
        self.rng = rng
        self.keys_rng = workload.simulation.rng(f"idempotency keys of {name}")
        # How many processes it has had. It tells them apart in traces.
        self.generation = 1
        # How many programs and commands it has begun.
        self.number = 0
        # The program or command that runs, or the last one.
        self.attempt = Attempt(name)
        self.plain = "plain"  # the last known name of the table without a key
        self.is_retired = False
        self.process = Process(self)

    @property
    def label(self) -> str:
        return f"{self.name}.{self.generation}"

    def start(self) -> None:
        self._start(self.process)

    def _start(self, process: Process) -> None:
        process.call(lambda: process.spawn(self._work))

    def die(self) -> None:
        """Kill the client's process. Another takes its place after a while."""
        if self.is_retired:
            return
        self.process.kill()
        self.generation += 1
        process = self.process = Process(self)
        self.simulation.after(self.rng.choice((0.05, 0.5, 2.0)) * self.rng.random(), lambda: self._start(process))

    def retire(self) -> None:
        """End this client, because its host is gone for good or the run is ending."""
        if not self.is_retired:
            self.is_retired = True
            self.process.kill()
            self.simulation.client_finished()

    # From its connection to the node

    def proposing(self, payload: bytes) -> None:
        if payload[0] in KINDS:
            self.simulation.count(f"proposed: {KINDS[payload[0]]}")
            self.attempt.entries.append(payload[KEY])
            self.workload.proposed[payload[KEY]] = self.attempt

    def allocating(self) -> None:
        self.simulation.count("keys allocated")
        self.attempt.allocated_at = min(self.attempt.allocated_at, self.node.machine.last_applied)

    def known_commit(self) -> int:
        return self.node.raft.commit_index if self.node.is_up else 0

    # The main thread of its process

    def _work(self) -> None:
        rng, simulation, profile = self.rng, self.simulation, self.workload.profile
        try:
            while True:
                self.process.sleep(rng.expovariate(1 / simulation.profile.think_time))
                if simulation.is_ending:
                    simulation.after(0.0, self.retire)
                    return
                self.number += 1
                if rng.random() < profile.application_kills:
                    simulation.count("applications killed")
                    simulation.after(0.0, self.host.kill_applications)
                elif self.workload.is_set_up(self.host) and rng.random() < profile.command_share:
                    self._run_command()
                else:
                    self._draw_program()
        finally:
            connections[self.host.alias].close()
            del connections[self.host.alias]

    def _draw_program(self) -> None:
        rng = self.rng
        # As a first attempt at work that would be retried, as a second one, or as work that nobody retries.
        # The last two take the cluster's write lock.
        if rng.random() < self.workload.profile.write_lock_share:
            around: AbstractContextManager[Any] = Effects(2) if rng.random() < 0.5 else nullcontext()
        else:
            around = Effects(1)
        with around:
            self._run_program(Program(self, rng))
        self.simulation.trace("transaction", self.attempt.who, self.attempt.ending.value, len(self.attempt.calls))
        self.simulation.count(f"transactions {self.attempt.ending.value}")
        self.workload.attempts.append(self.attempt)

    def _run_program(self, program: Program) -> None:
        rng, profile = self.rng, self.workload.profile
        if not self.workload.is_set_up(self.host):
            program.together([steps.make_schema])
            return
        kind, immediate = rng.random(), rng.random() < profile.write_lock_share / 2
        if rng.random() < profile.read_share:
            if kind < 0.6:
                program.together([steps.read_all], immediate=kind < 0.4)
            else:
                (program.in_autocommit if kind < 0.8 else program.in_loop)(steps.read_all)
        elif rng.random() < profile.ticket_share:
            if kind < 0.3:
                program.in_autocommit(rng.choice(steps.TICKETS))
            else:
                program.together(rng.choices(steps.TICKETS, k=rng.choice((1, 1, 2))), immediate=immediate)
        elif kind < profile.schema_share / 5:
            program.together([steps.remake_folder], remake=True)
        elif kind < profile.schema_share:
            program.together([rng.choice(steps.SCHEMA_STEPS)])
        elif kind < profile.schema_share + 0.2:
            program.in_autocommit(rng.choice(steps.IN_AUTOCOMMIT))
        else:
            used = self.workload.keys.allocate(self.keys_rng)
            program.together(steps.some_steps(rng, 6), immediate=immediate, used=used)
        if "no such table" in self.attempt.error:
            self.plain = "simple" if self.plain == "plain" else "plain"

    # Commands

    def _run_command(self) -> None:
        name, arguments = self._draw_command()
        used = self.workload.keys.allocate(self.keys_rng, name, arguments)
        if used is None:
            attempt = self.attempt = Attempt(self.label, command=name, arguments=arguments)
            body = codec.encode_command(name, arguments)
        else:
            self.simulation.count("commands with a key")
            name, arguments = used.command, used.arguments
            attempt = self.attempt = Attempt(self.label, command=name, arguments=arguments, key=used.key)
            body = codec.encode_command(name, arguments, used.name.asking("command", name, arguments))
        attempt.began_at = self.simulation.moment()
        try:
            outcome = EntryProposal(body, self.process.timeout).propose()
        except NotInLog:
            attempt.ending = Ending.NOT_PROPOSED
        else:
            attempt.ending = ENDINGS.get(outcome.status, Ending.NOT_PROPOSED)
            if outcome.status == APPLIED:
                attempt.told, attempt.acknowledged_at = outcome.result, self.simulation.moment()
        self.simulation.count(f"commands {attempt.ending.value}")
        self.workload.attempts.append(attempt)

    def _draw_command(self) -> tuple[str, dict[str, Any]]:
        rng = self.rng
        key, row = rng.choice(steps.NAMED_KEYS), rng.randrange(1, 4)
        one, other = rng.sample(steps.NAMES, 2)
        item = rng.choice(steps.NAMED_KEYS)
        if self.workload.is_contended:  # calls whose results depend on each other, so that they meet in a group
            key = steps.NAMED_KEYS[0]
            return rng.choice(
                (
                    ("bump", {"row": 1, "label": f"{self.label}.{self.number} "}),
                    ("pay", {"row": 1}),
                    ("add_account", {"key": key, "name": None}),
                    ("close_account", {"key": key}),
                    ("add_item", {"key": item, "account": key}),
                    ("move_item", {"key": item, "account": rng.choice((None, key))}),
                )
            )
        return rng.choice(
            (
                ("bump", {"row": row, "label": f"{self.label}.{self.number} "}),
                ("open_account", {"name": one}),
                ("add_ticket", {"label": f"{self.label}.{self.number} "}),
                ("add_account", {"key": key, "name": rng.choice((None, one))}),
                ("add_account", {"key": key, "name": None}),
                ("close_account", {"key": key}),
                ("add_item", {"key": item, "account": key}),
                ("add_item", {"key": item, "account": key}),
                ("move_item", {"key": item, "account": rng.choice((None, key))}),
                ("rename", {"before": one, "after": other}),
                ("pay", {"row": 1}),
                ("pay", {"row": 1}),
                ("refuse", {"row": row}),
            )
        )
