"""Simulated owners of an advisory lock, which take turns as client/lock_owner.py does (rule: lock table)."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from math import inf

from raftlog.consensus.entries import KEY, TRANSACTION, client_payload
from raftlog.consensus.leases import CLOCK_DRIFT
from raftlog.runtime.consensus_state import ConsensusState
from raftlog.runtime.lock_messages import TRUSTED_FOR, Acquire, Holder, LockReply, LockRequest, Reclaim, Release
from raftlog.runtime.lock_modes import Lock, Locking, LockMode, LockStatus
from raftlog.runtime.ports import NOT_PROPOSED, UNKNOWN, Outcome
from tests.simulation.faults import plan_faults
from tests.simulation.safety import Violation
from tests.simulation.simulation import Options, Simulation

LOCKS = [Lock("", "key", LockMode.EXCLUSIVE), Lock("table", "row", LockMode.EXCLUSIVE)]
FAULTS = ["partition", "isolate", "one-way", "connection", "kill", "power", "pause", "restart", "transfer"]
NO_ANSWER_AFTER = 3.0  # virtual seconds


class LockSimulation(Simulation):
    """The key-value simulation with a locker on each host, and with clocks that keep to what leases assume."""

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self.has_write_locks = True
        self.profile.clock_skew = min(self.profile.clock_skew, CLOCK_DRIFT / 2.2)
        network = self.profile.network  # mild enough for a leader to last
        network.slow, network.max_delay, network.drop = (
            network.slow / 20,
            min(network.max_delay, 0.06),
            network.drop / 3,
        )
        self.faults = plan_faults(self.rng("lock faults"), FAULTS, 250.0, options.events)
        self.lockers = [Locker(self, node_id, self.rng(f"locker {node_id}")) for node_id in self.node_ids]
        self.clients = [*self.clients[:1], *self.lockers]
        self._clients_at_work = len(self.clients)
        self.lockings: dict[bytes, Locking] = {}  # by the key of their entry
        self.last_holder = b""
        self.last_commit = 0  # the index of the last entry that a holder has seen applied

    def _next(self) -> None:
        for node in self.nodes_in_order:
            if node.is_up:
                node.state.proposals.locks.locking_of = lambda payload: self.lockings.get(payload[KEY])
        super()._next()


class Locker:
    def __init__(self, simulation: LockSimulation, node_id: str, rng: random.Random) -> None:
        self.simulation, self.node, self.rng = simulation, simulation.nodes[node_id], rng
        self.id = b""
        self.is_holding = self.must_reclaim = False
        self.trusted_until = self.valid_until = self._stays_until = -inf
        self._calls = self.term = 0

    def start(self) -> None:
        self.id, self.is_holding, self.must_reclaim = self.rng.randbytes(24), False, False
        self.trusted_until = self._stays_until = -inf
        if self.simulation.is_ending:
            self.simulation.client_finished()
        else:
            self._later(self._acquire)

    def _later(self, step: Callable[[], None]) -> None:
        self.simulation.after(self.rng.choice((0.01, 0.1, 0.4)) * self.rng.random(), step)

    def _once(self, then: Callable[..., None], otherwise: object) -> Callable[[object], None]:
        """Return a function that calls `then` once. A node that is killed never answers, so a timer calls it too."""
        number = self._calls = self._calls + 1

        def answered(answer: object) -> None:
            if number == self._calls:
                self._calls += 1
                self.simulation.after(0.0, partial(then, answer))

        self.simulation.after(NO_ANSWER_AFTER, partial(answered, otherwise))
        return answered

    def _ask(self, operation: Acquire | Release | None, then: Callable[[LockStatus], None]) -> None:
        asked_at, reclaim = self.node.local_now(), None
        if self.must_reclaim and not isinstance(operation, Release):
            held = LOCKS if self.is_holding else []
            reclaim = Reclaim(self.id, 1, held, Holder(), max(self.valid_until - asked_at, 0.0), self.term)
        has_locks = self.is_holding and not isinstance(operation, Release)
        request = LockRequest(self.id, operation, has_locks, 1.0 if operation else None, None, reclaim)

        def replied(reply: LockReply) -> None:
            self.must_reclaim = reply.status in (LockStatus.UNKNOWN, LockStatus.STOPPING)
            if reply.valid_for:
                self.valid_until, self.term = asked_at + reply.valid_for, reply.term
                self.trusted_until = asked_at + min(reply.valid_for, TRUSTED_FOR)
            then(reply.status)

        done = self._once(replied, LockReply(LockStatus.STOPPING))

        def send(state: ConsensusState) -> None:
            state.request_locks(request, done)

        if self.node.is_up:
            self.node.serve(send)
        else:
            done(LockReply(LockStatus.STOPPING))

    def _acquire(self) -> None:
        self._ask(Acquire(self.id, 1, LOCKS, 0, True, Holder()), self._acquired)

    def _acquired(self, status: LockStatus) -> None:
        simulation = self.simulation
        if status is LockStatus.GRANTED:
            if self.node.is_up and self.node.raft.last_applied < simulation.last_commit and self._is_trusted():
                raise Violation("a holder sees all earlier writes", f"{self.node.node_id} is behind")
            self.is_holding, self._is_first = True, True
            self._checked(status)
        elif simulation.is_ending and not (self.node.is_up and simulation.is_member(self.node)):
            self._release()
        else:
            self._later(self._acquire)

    def _is_trusted(self) -> bool:
        return self.node.local_now() < self.trusted_until

    def _checked(self, status: LockStatus) -> None:
        simulation = self.simulation
        if status is LockStatus.LOST:
            simulation.count("locks lost")
            self._release()
            return
        if self._is_trusted():
            if others := [each for each in simulation.lockers if each.is_holding and each._is_trusted()][1:]:
                raise Violation("one holder", f"{others[0].node.node_id} and another node both rely on the lock")
            if not self._is_first and simulation.last_holder != self.id:
                raise Violation("a lost lock is reported", f"{self.node.node_id} relies on it after another holder")
            simulation.last_holder, self._is_first = self.id, False
            simulation.count("locks checked")
        choice = self.rng.random()
        if (
            choice < 0.03 and simulation.now > self._stays_until and not simulation.is_ending
        ):  # for longer than the other faults, so that leases run out
            simulation.network.partition([[self.node.node_id], self.node.peers])
            simulation.after(self.rng.uniform(2.0, 4.5), simulation.network.heal)
            self._stays_until = simulation.now + 5.0
        if (choice < 0.75 or simulation.now < self._stays_until) and not simulation.is_ending:
            self._later(partial(self._ask, None, self._checked))
        elif choice < 0.9 and self._is_trusted() and self.node.is_up:
            self._commit()
        else:
            self._release()

    def _commit(self) -> None:
        payload = client_payload(TRANSACTION, self.id[:16], 1, 0, b"")
        self.simulation.lockings[payload[KEY]] = Locking(self.id, 1, True, [], 0, [])
        self.is_holding = False
        self.node.propose(payload, 2.0, self._once(self._committed, [Outcome(b"", UNKNOWN, 0, b"")]))

    def _committed(self, outcomes: list[Outcome]) -> None:
        if outcomes[0].status in (UNKNOWN, NOT_PROPOSED):
            self._release()
        else:
            self.simulation.count("locks ended by an entry")
            self.simulation.last_commit = max(self.simulation.last_commit, outcomes[0].index)
            self.start()

    def _release(self) -> None:
        self.is_holding = False
        self._ask(Release(self.id, None, cancels=True), lambda status: self.start())
