"""A node of one server without Raft. One thread applies proposals at once, and another is the command worker."""

import queue
import threading
import time
from concurrent.futures import Future
from math import inf

import msgspec
from django.db import connections

from raftlog.apply import features
from raftlog.apply.transactions.write_set import CHANGES_PRIMARY, FORMAT, Primary, WriteSet, encode_write_set
from raftlog.client.node_log import log_for
from raftlog.client.propose import proposing_directly
from raftlog.commands.registry import registry
from raftlog.commands.running.group import run_group
from raftlog.commands.running.hooks import hook_threads
from raftlog.conf import load_settings
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.consensus.entries import COMMAND, KEY
from raftlog.raft.coordinator.messages import AllocatedKeys, ClaimAnswer, ClaimStatus
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.commands.calls import CallBatch
from raftlog.raft.server.commands.hook_waiters import HookWaiters
from raftlog.raft.server.ports import NOT_PROPOSED, UNKNOWN, Outcome, Proposer
from tests.apply.log import START, batch, configuration
from tests.apply.machines import new_machine


class OneNode(Proposer):
    """Implements ports.Proposer over a DatabaseStateMachine. Tests switch faults on."""

    def __init__(self, commands=registry) -> None:
        self.machine = new_machine()  # only `_thread` calls it
        self.worker = Worker(self, commands)
        self._waiting: dict[bytes, list] = {}  # by key: the `done` of each proposal without an outcome
        self._hook_waiters = HookWaiters()
        self.watched: list[bytes] = []  # the keys of the calls whose callers have waited for hooks
        self.log_time = START  # of the next entries; tests move it on
        # What this node was asked: payloads, write locks as (key, is_schema_lock), and the keys of released ones.
        self.proposed: list[bytes] = []
        self.write_locks: list[tuple[bytes, bool]] = []
        self.released: list[bytes] = []
        self._sequences: dict[tuple[str, int], int] = {}  # (table, epoch) -> the last key that was allocated
        self._allocating = threading.Lock()
        # Faults. Each takes the payloads of one proposal and says whether it strikes.
        self.unavailable = False
        self.lose_answer = lambda payloads: False  # applied, but the caller hears nothing
        self.answer_unknown = lambda payloads: False  # not applied; the caller hears "unknown"
        self.refuse = lambda payloads: ""  # not proposed, with this exception's name
        self.silent = False  # reads are never answered
        # The answer to a read: (index, error). A real node has applied at least its configuration.
        self.confirms = lambda: (max(self.machine.last_applied, 1), "")
        self.reads = 0
        self.hold = False  # keep proposals until release()
        self.held: list = []  # the proposals that are kept: (payloads, done)
        # For `_thread`: a proposal, a function to call, or None, which ends the thread.
        self._work: queue.Queue = queue.Queue()
        self._thread = threading.Thread(target=self._main, name="one-node")
        self._thread.start()

    def become_primary(self, after_epoch: int = 0) -> None:
        """On raftlog's PostgreSQL engine, no transaction or command runs before this."""
        write_set = WriteSet(
            FORMAT, 0, CHANGES_PRIMARY, [], [Primary(load_settings().node_id, "", after_epoch)], [], []
        )
        log_for("default").commit(write_set, encode_write_set(write_set), None, None)
        self.epoch = self.machine.last_applied

    def raise_feature_version(self):
        entry = features.encode(features.SUPPORTED)
        self.call(lambda: self.machine.apply(batch([entry], self.machine.last_applied + 1)))

    def propose(self, payloads, timeout, done):
        if self.unavailable:
            raise NodeUnavailable("the node is not there")
        self.proposed += payloads
        if self.hold:
            self.held.append((payloads, done))
        else:
            self._work.put((payloads, done))

    def release(self, *, twice: bool = False) -> None:
        held, self.held, self.hold = self.held, [], False
        for payloads, done in held:
            self._work.put((payloads, done))
            if twice:  # as if a change of leader had left two copies in the log
                self._work.put((payloads, lambda outcomes: None))

    def is_being_applied(self, key, timeout):
        return False

    def watch_hooks(self, key, timeout, done):
        self.watched.append(key)
        self._hook_waiters.add(key, done)

    def note_hooks_ended(self, key):
        self._hook_waiters.release(key)

    def cluster_time(self, timeout):
        return self.log_time

    def read_lease(self):
        return None

    def confirm_primary(self, timeout, done):
        done(0, "")

    def read(self, timeout, done, accepts_lease=False):
        """Confirm a read at once, at the last applied entry."""
        if self.unavailable:
            raise NodeUnavailable("the node is not there")
        self.reads += 1
        if not self.silent:
            done(*self.confirms())

    def claim_write_lock(self, claim):
        """Grant the write lock at once. Without a leader, nobody holds other proposals back."""
        if self.unavailable:
            raise NodeUnavailable("the node is not there")
        if not claim.granted_at:
            self.write_locks.append((claim.key, claim.is_schema_lock))
        return ClaimAnswer(ClaimStatus.HELD, 1, is_fresh=True)

    def allocate_keys(self, key_request, timeout):
        with self._allocating:
            first = max(key_request.counter, self._sequences.get((key_request.table, key_request.epoch), 0)) + 1
            self._sequences[key_request.table, key_request.epoch] = first + key_request.count - 1
        return AllocatedKeys(first, 1)

    def release_write_lock(self, key):
        self.released.append(key)

    def status(self):
        return {}

    def stop(self) -> None:
        self.worker.stop()
        self._work.put(None)
        self._thread.join(10)
        assert not self._thread.is_alive()

    def settle(self) -> None:
        """Wait until all that was proposed is applied, and the hooks of its commands have run."""
        self.call(int)
        self.worker.call(int)
        self.call(int)  # the worker gets the outcome of its entry before the callers get theirs
        assert hook_threads.wait(20)

    def call(self, function):
        """Run the function in the thread that applies entries, and return its result."""
        answer: queue.Queue = queue.Queue()
        self._work.put(lambda: answer.put(function()))
        return answer.get(timeout=20)

    def restart(self) -> None:
        """Act as if the node's process had ended and started again."""

        def again():
            self.machine.close()
            self.machine = new_machine()

        self.call(again)

    def _main(self) -> None:
        try:
            self.machine.apply(batch([configuration()], 1))
            for work in iter(self._work.get, None):
                if callable(work):
                    work()
                else:
                    self._serve(*work)
        finally:
            self.machine.close()

    def _serve(self, payloads, done) -> None:
        if name := self.refuse(payloads):
            done(
                [
                    Outcome(key=p[KEY], status=NOT_PROPOSED, index=0, result=msgspec.msgpack.encode((name, "as told")))
                    for p in payloads
                ]
            )
        elif self.answer_unknown(payloads):
            text = msgspec.msgpack.encode(("OutcomeUnknown", "no answer"))
            done([Outcome(key=p[KEY], status=UNKNOWN, index=0, result=text) for p in payloads])
        else:
            self._append(payloads, list if self.lose_answer(payloads) else done)

    def _append(self, payloads, done) -> None:
        for payload in payloads:
            self._waiting.setdefault(payload[KEY], []).append(done)
        if entries := [payload for payload in payloads if payload[0] != COMMAND]:
            outcomes = self.machine.apply(batch(entries, self.machine.last_applied + 1, log_time=self.log_time))
            self.worker.answered([outcome.key for outcome in outcomes])
            for outcome in outcomes:
                for waiting in self._waiting.pop(outcome.key, ()):
                    waiting([outcome])
        self.worker.add([payload for payload in payloads if payload[0] == COMMAND])


class Worker:
    """The command worker of a OneNode, with the leader's queue. Its calls have no deadline and no time limit."""

    def __init__(self, node: OneNode, commands) -> None:
        self.entries: list[bytes] = []  # what it has proposed. The node's faults don't strike them
        self.batches: list[CallBatch] = []  # each attempt
        self._node = node
        self._commands = commands
        self._calls = CallQueue()
        self._lock = threading.Lock()  # guards `_calls`
        self._is_stopping = False
        self._jobs: queue.Queue = queue.Queue()  # (function, future), or None, which ends the thread
        self._thread = threading.Thread(target=self._main, name="one-node-commands")
        self._thread.start()

    def add(self, payloads) -> None:
        with self._lock:
            for payload in payloads:
                self._calls.add(payload, inf, "", time.monotonic())
        if payloads:
            self._jobs.put((self._run_calls, None))

    def answered(self, keys) -> None:
        with self._lock:
            self._calls.answered(keys)

    def call(self, function):
        """Run the function in the worker's thread, after the waiting calls, and return its result."""
        self._jobs.put((function, future := Future()))
        return future.result(60)

    def run(self, calls, term=1, wait_until=inf, **options):
        """Make one attempt at these calls, and return the report."""
        self.batches.append(made := CallBatch(term, self._node.log_time, calls, wait_until))
        return run_group("default", made, commands=self._commands, **options)

    def stop(self) -> None:
        self._is_stopping = True
        self._jobs.put(None)
        self._thread.join(30)
        assert not self._thread.is_alive()
        assert hook_threads.wait(20)

    # As the worker's Proposer

    def propose(self, payloads, timeout, done):
        self.entries += payloads
        self._node._work.put(lambda: self._node._append(payloads, done))

    @property
    def of_this_thread(self):
        return self

    def __getattr__(self, name):
        return getattr(self._node, name)

    def _main(self) -> None:
        with proposing_directly(self):
            for function, future in iter(self._jobs.get, None):
                if future is None:
                    function()
                    continue
                try:
                    future.set_result(function())
                except BaseException as error:  # noqa: BLE001  (call() raises it)
                    future.set_exception(error)
            connections.close_all()

    def _run_calls(self) -> None:
        while not self._is_stopping:
            with self._lock:
                calls = self._calls.take(time.monotonic())
                wait_until = self._calls.wait_until()
                if not self._calls:
                    return
            if not calls:  # all are blocked, or slow
                time.sleep(0.01)
                continue
            report = self.run(calls, wait_until=wait_until)
            with self._lock:
                self._calls.update(report, time.monotonic())
            if report.problem:
                time.sleep(0.01)
