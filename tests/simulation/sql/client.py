"""An application's thread on a simulated host, and its proposals through the host's node."""

from __future__ import annotations

import random
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Final

from django.db import connections

from raftlog.client import retry
from raftlog.client.effects import Effects
from raftlog.consensus.entries import (
    COMMAND,
    KEY,
    OPEN_SESSION,
    RESERVE,
    SCHEMA,
    TRANSACTION,
    client_payload,
    proposal_key,
)
from raftlog.exceptions import NoLeader
from raftlog.runtime.ports import APPLIED, FAILED, REFUSED, UNKNOWN, Outcome, not_proposed
from raftlog.state_machine.commands import codec
from raftlog.state_machine.metadata.sessions import SESSION_TTL
from tests.simulation.safety import Violation
from tests.simulation.sql import steps
from tests.simulation.sql.attempt import Attempt, Ending
from tests.simulation.sql.log import WantsClusterWriteLock, WantsProposal
from tests.simulation.sql.program import Pause, Program
from tests.simulation.sql.worker import Worker
from tests.simulation.sql.write_lock import WantsWriteLock

if TYPE_CHECKING:
    from tests.simulation.simulated_node import SimulatedNode
    from tests.simulation.sql.host import Host
    from tests.simulation.sql.workload import SqlWorkload

KINDS: Final = {COMMAND: "commands", TRANSACTION: "transactions", SCHEMA: "schema changes", RESERVE: "reservations"}
GIVE_UP_AFTER: Final = (1.0, 8.0)  # virtual seconds, drawn for each proposal
WRITE_LOCK_RENEWED_EVERY: Final = 1.0  # virtual seconds


class Idle:
    """A worker's request for something to do."""


class SqlClient:
    """One program or command after another. A proposal that it gives up ends its session.

    The simulation's own thread changes all fields. The worker's thread changes `attempt` and `plain` too, while the
    simulation waits for it.
    """

    def __init__(self, workload: SqlWorkload, node: SimulatedNode, host: Host, name: str, rng: random.Random) -> None:
        self.workload = workload
        self.simulation = workload.simulation
        self.node = node
        self.host = host
        self.name = name
        self.rng = rng
        self.keys_rng = workload.simulation.rng(f"idempotency keys of {name}")
        # How many sessions it has begun. It tells the sessions apart in traces.
        self.generation = 0
        # How many programs and commands it has begun.
        self.number = 0
        # The program or command that runs, or the last one.
        self.attempt = Attempt(name)
        self.plain = "plain"  # the last known name of the table without a key
        self.is_retired = False
        self._worker: Worker | None = None
        # The number of the present wait. Events of earlier waits are ignored.
        self._wait = 0
        # The session, and the last sequence number used in it. _new_session() sets them back.
        self._session = b""
        self._session_is_open = False
        self._sequence = 0
        # The payload that _try() proposes until it has an answer.
        self._payload = b""
        # The request that waits until the session is open. None once it is.
        self._request: WantsProposal | WantsClusterWriteLock | None = None
        # The cluster's write lock, its key, and the sequence of the transaction that will use it. The sequence is 0 for
        # the exclusive lock of a schema change, and after its use.
        self._write_lock: WantsClusterWriteLock | None = None
        self._write_lock_key = b""
        self._write_lock_sequence = 0
        # Whether an attempt of the present proposal may have been applied although no answer came.
        self._is_doubtful = False
        # The virtual time after which _try() gives the present proposal up.
        self._give_up_at = 0.0
        self._new_session()

    @property
    def label(self) -> str:
        return f"{self.name}.{self.generation}"

    def start(self) -> None:
        self._think()

    def die(self) -> None:
        """The client's process has ended. Another takes its place after a while."""
        if self.is_retired:
            return
        self._kill_worker()
        self._new_session()
        self.simulation.after(self.rng.choice((0.05, 0.5, 2.0)) * self.rng.random(), self._waiting(self._begin))

    def retire(self) -> None:
        """End this client, because its host is gone for good."""
        if not self.is_retired:
            self.is_retired = True
            self._kill_worker()
            self.simulation.client_finished()

    def _kill_worker(self) -> None:
        self._wait += 1
        self._release_write_lock()
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.kill()

    def _new_session(self) -> None:
        self._release_write_lock()  # it belongs to the old session
        self.generation += 1
        self._session = self.rng.randbytes(16)
        self._session_is_open = False
        self._sequence = 0

    def _waiting(self, action: Any, *arguments: Any) -> Any:
        """A function that does `action` if the client still waits for it."""
        self._wait += 1
        wait = self._wait

        def act() -> None:
            if wait == self._wait and not self.is_retired:
                action(*arguments)

        return act

    def _waiting_too(self, action: Any, *arguments: Any) -> Any:
        """Like _waiting(), for a second event that can end the same wait."""
        self._wait -= 1
        return self._waiting(action, *arguments)

    def _think(self) -> None:
        pause = self.rng.expovariate(1 / self.simulation.profile.think_time)
        self.simulation.after(pause, self._waiting(self._begin))

    def _begin(self) -> None:
        if self.simulation.is_ending:
            self.retire()
            return
        rng = self.rng
        self.number += 1
        if rng.random() < self.workload.profile.application_kills:
            self.simulation.count("applications killed")
            self.host.kill_applications()
            return
        if self.workload.is_set_up(self.host) and rng.random() < self.workload.profile.command_share:
            self._begin_command()
            return
        if self._worker is None:
            self._worker = Worker(self._work)
            self._worker.resume()
        self._resume(None)

    # The worker's thread

    def _work(self, worker: Worker) -> None:
        try:
            while True:
                worker.park(Idle())
                self._draw_program()
        finally:
            connections[self.host.alias].close()
            del connections[self.host.alias]

    def _draw_program(self) -> None:
        rng = self.rng
        # As a first try of something that would be run again; as a second try; as something that nobody runs again.
        # The last two take the cluster's write lock.
        if rng.random() < self.workload.profile.write_lock_share:
            around: AbstractContextManager[Any] = Effects(2) if rng.random() < 0.5 else nullcontext()
        else:
            around = Effects(1)
        with around:
            self._run_program(Program(self, rng))

    def _run_program(self, program: Program) -> None:
        retry._conflicted_at.clear()  # this state uses the real clock, and all hosts share it here
        rng = self.rng
        if not self.workload.is_set_up(self.host):
            self.attempt = program.together([steps.make_schema])
            return
        kind = rng.random()
        schema_share = self.workload.profile.schema_share
        if kind < schema_share / 5:
            program.together([steps.remake_folder], remake=True)
        elif kind < schema_share:
            program.together([rng.choice(steps.SCHEMA_STEPS)])
        elif kind < schema_share + 0.2:
            program.alone(rng.choice(steps.ALONE))
        else:
            program.together(steps.some_steps(rng, 6), used=self.workload.keys.draw(self.keys_rng))
        if "no such table" in self.attempt.error:
            self.plain = "simple" if self.plain == "plain" else "plain"

    # Its requests

    def _resume(self, answer: Any) -> None:
        assert self._worker is not None
        request = self._worker.resume(answer)
        if isinstance(request, Idle):
            self._ended()
        elif isinstance(request, Pause):
            self.simulation.after(request.seconds, self._waiting(self._resume, None))
        elif isinstance(request, WantsWriteLock):
            request.write_lock.wait(self._waiting(self._resume, None), ahead=request.ahead)
        else:
            self._propose(request)

    def _ended(self) -> None:
        self.simulation.trace("transaction", self.attempt.who, self.attempt.ending.value, len(self.attempt.calls))
        self.simulation.count(f"transactions {self.attempt.ending.value}")
        self.workload.attempts.append(self.attempt)
        self._release_write_lock()
        self._think()

    # Commands

    def _begin_command(self) -> None:
        name, arguments = self._draw_command()
        used = self.workload.keys.draw(self.keys_rng, name, arguments)
        if used is None:
            self.attempt = Attempt(self.label, command=name, arguments=arguments)
            body = codec.encode_command(name, 1, arguments)
        else:
            self.simulation.count("commands with a key")
            name, arguments = used.command, used.arguments
            self.attempt = Attempt(self.label, command=name, arguments=arguments, key=used.key)
            body = codec.encode_command(name, 1, arguments, used.name.asking("command", name, arguments))
        self._propose(WantsProposal(COMMAND, body))

    def _draw_command(self) -> tuple[str, dict[str, Any]]:
        rng = self.rng
        key, row = rng.choice(steps.NAMED_KEYS), rng.randrange(1, 4)
        one, other = rng.sample(steps.NAMES, 2)
        item = rng.choice(steps.NAMED_KEYS)
        return rng.choice(
            (
                ("bump", {"row": row, "token": f"{self.label}.{self.number} "}),
                ("open_account", {"name": one}),
                ("add_account", {"key": key, "name": rng.choice((None, one))}),
                ("add_account", {"key": key, "name": None}),
                ("close_account", {"key": key}),
                ("add_item", {"key": item, "account": key}),
                ("add_item", {"key": item, "account": key}),
                ("move_item", {"key": item, "account": rng.choice((None, key))}),
                ("rename", {"before": one, "after": other}),
                ("refuse", {"row": row}),
            )
        )

    def _command_ended(self, outcome: Outcome | None) -> None:
        attempt = self.attempt
        if outcome is None:
            attempt.ending = Ending.UNKNOWN
        elif outcome.status in (APPLIED, FAILED):
            attempt.ending = Ending.APPLIED if outcome.status == APPLIED else Ending.INTEGRITY
            attempt.told = outcome.result if outcome.status == APPLIED else b""
        else:
            attempt.ending = Ending.NOT_PROPOSED
        self.simulation.count(f"commands {attempt.ending.value}")
        self.workload.attempts.append(attempt)
        self._think()

    # Proposals, which are repeated with one sequence number until there is an answer

    def _propose(self, request: WantsProposal | WantsClusterWriteLock) -> None:
        self._give_up_at = self.simulation.now + self.rng.uniform(*GIVE_UP_AFTER)
        self._is_doubtful = False
        self._request = request
        if self._session_is_open:
            self._propose_request()
        else:
            self._payload = client_payload(OPEN_SESSION, self._session, 0, 0, b"")
            self._try()

    def _propose_request(self) -> None:
        assert self._request is not None
        request, self._request = self._request, None
        if isinstance(request, WantsClusterWriteLock):
            self._take_write_lock(request)
            return
        sequence = 0
        if (
            request.kind == TRANSACTION
            and self._write_lock_sequence
            and self._write_lock
            and not self._write_lock.is_over
        ):
            sequence, self._write_lock_sequence = self._write_lock_sequence, 0
        if not sequence:
            sequence = self._sequence = self._sequence + 1
        # One at a time: everything below this sequence has been answered, or is the one that the write lock waits for.
        self._payload = client_payload(
            request.kind, self._session, sequence, self._write_lock_sequence or sequence, request.body
        )
        self.simulation.count(f"proposed: {KINDS[request.kind]}")
        if request.kind != RESERVE:
            self.attempt.entries.append(self._payload[KEY])
        self.workload.proposed[self._payload[KEY]] = self.attempt
        self._try()

    def _try(self) -> None:
        rng, simulation = self.rng, self.simulation
        if simulation.now > self._give_up_at and not simulation.is_ending:
            self._give_up()
            return
        patience = rng.uniform(0.2, 2.0) if self.node.is_up else rng.uniform(0.02, 0.2)
        again = self._waiting(self._try_again, self.node.is_up)
        wait = self._wait
        if self.node.is_up:
            self.node.propose(self._payload, patience, lambda outcomes: self._answered(wait, outcomes[0]))
        simulation.after(patience * 1.2, again)

    def _try_again(self, was_up: bool) -> None:
        self._is_doubtful |= was_up  # the last attempt may have been applied
        self._try()

    def _answered(self, wait: int, outcome: Outcome) -> None:
        if wait != self._wait or self.is_retired:
            return
        if outcome.status == REFUSED:
            self._session_has_ended()
        elif outcome.status == UNKNOWN:
            self._is_doubtful = True
        elif outcome.status in (APPLIED, FAILED):
            self._settle(outcome)
        else:  # NOT_PROPOSED: this attempt had no effect
            self.simulation.after(self.rng.uniform(0.02, 0.2), self._waiting(self._try))

    def _session_has_ended(self) -> None:
        """That is right only where log time began far behind, and a later leader has set it forward by a day."""
        earliest, latest = self.simulation.log_times
        if latest - earliest <= SESSION_TTL:
            raise Violation("exactly once", f"{self.label} was told that its session is unknown, which it had opened")
        self._wait += 1
        self._give_up(ends_session=True)

    def _settle(self, outcome: Outcome) -> None:
        self._wait += 1
        if self._request is not None:
            self._session_is_open = True
            self._propose_request()
        else:
            self._hand_over(outcome)

    def _give_up(self, *, ends_session: bool = False) -> None:
        """End the wait. The outcome is unknown, unless no attempt can have had an effect."""
        is_known = self._request is not None or not self._is_doubtful
        key = self._payload[KEY]
        self.simulation.count("given up")
        if ends_session or not is_known or self._request is not None:
            self._new_session()
        request, self._request = self._request, None
        if isinstance(request, WantsClusterWriteLock):
            self._resume(False)
            return
        self._hand_over(not_proposed(key, NoLeader, "nothing was done") if is_known else None)

    # The cluster's write lock

    def _take_write_lock(self, request: WantsClusterWriteLock) -> None:
        self._sequence += 1
        key = proposal_key(self._session, self._sequence)
        self._write_lock, self._write_lock_key, self._write_lock_sequence = (
            request,
            key,
            0 if request.is_schema_lock else self._sequence,
        )
        wait = self.rng.uniform(*GIVE_UP_AFTER)
        answered = self._waiting(self._write_lock_answered, True)
        refused = self._waiting_too(self._write_lock_answered, False)
        if self.node.is_up:
            self.node.take_write_lock(
                key, request.is_schema_lock, wait, lambda granted: (answered if granted else refused)()
            )
        self.simulation.after(wait * 1.2, refused)

    def _write_lock_answered(self, granted: bool) -> None:
        self._wait += 1
        # A turn is the cluster's write lock, held once.
        self.simulation.count("turns granted" if granted else "turns not granted")
        assert self._write_lock is not None
        if granted:
            self._watch_write_lock(self._write_lock)
        else:
            self._write_lock.is_over = True
            self._release_write_lock()
        self._resume(granted)

    def _watch_write_lock(self, write_lock: WantsClusterWriteLock) -> None:
        """Renew it while it is held; release it when it is over, unless its proposal does that."""
        if write_lock is not self._write_lock:
            return
        if write_lock.is_over:
            self._release_write_lock()
            return
        if self.node.is_up:
            self.node.renew_write_lock(self._write_lock_key, write_lock.is_schema_lock)
        self.simulation.after(WRITE_LOCK_RENEWED_EVERY, lambda: self._watch_write_lock(write_lock))

    def _release_write_lock(self) -> None:
        if self._write_lock is not None:
            if self.node.is_up and (self._write_lock.is_schema_lock or self._write_lock_sequence):
                self.node.release_write_lock(self._write_lock_key)
            self._write_lock, self._write_lock_sequence = None, 0

    def _hand_over(self, outcome: Outcome | None) -> None:
        if self.attempt.command:
            self._command_ended(outcome)
        else:
            self._resume(outcome)
