"""How an application's process reaches this host's node.

If a node is running on this host, the process is its client. A cluster with one voter needs no `raft run`, because the
process can start the node itself. It stops the node shortly after its last proposal, on exit, or soon after another
process asks for the data directory.

This lets `runserver` and `shell` take turns, and `raft run` take over at the next pause. With several voters,
calls wait for `raft run` instead (rule: restarts).
"""

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final, NamedTuple

import msgspec
from django.db.utils import Error as DjangoDatabaseError

from raftlog.client.own_database import WHAT_TO_DO, OwnDatabaseGuard
from raftlog.client.waits import (
    NOT_ANSWERING,
    REPORT_TIMEOUT,
    Causes,
    ProcessReport,
    ReportWaits,
    WaitEvent,
)
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import NodeOfOtherDatabase, NodeUnavailable
from raftlog.exceptions.storage import DirectoryInUse, OtherDatabase, StorageFailed
from raftlog.exceptions.transport import RequestFailed
from raftlog.operations.ask import connect, is_listening
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.coordinator.messages import (
    AllocatedKeys,
    ClaimAnswer,
    ClaimStatus,
    KeyRequest,
    ReadDone,
    WriteLockClaim,
)
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.interest import Interest
from raftlog.raft.log.markers import ALONE, SEVERAL_VOTERS, is_marked
from raftlog.raft.server.commands.hook_waiters import HookWaiters
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.ports import NOT_PROPOSED, Outcome, Proposer, RequiredSpace
from raftlog.raft.server.threads import STOP_TIMEOUT
from raftlog.raft.transport.client_requests import CheckSpace
from raftlog.utils import clock, forks, log_queues
from raftlog.utils.log_fields import log_fields

# Most processes are only clients of `raft run`.
lazy from raftlog.node.node import Node
lazy from raftlog.raft.consensus.raft import Raft

logger = logging.getLogger("raftlog.node")

IDLE_TIME: Final = 0.3  # seconds after the last proposal until the node stops
SHORTEST_STAY: Final = 0.1  # seconds that a busy process remains the node while another one is waiting
POLL_INTERVAL: Final = 0.05  # seconds between checks for a waiting process
YIELD: Final = 0.05  # seconds that a process yields to others before trying again
DRAIN_TIMEOUT: Final = 5.0  # seconds to wait for outstanding answers before the node stops
FORK_TIMEOUT: Final = 4.0  # seconds that a fork waits for the node to stop

WHY = "Run `manage.py raft run` to see how to fix this"
HOW_TO_START = (
    "start this host's node with `manage.py raft run` or, if the host is not a member, start this program with "
    "`manage.py raft run --temporary -- PROGRAM`"
)

type Done = Callable[[list[Outcome]], None]


class OtherProcessIsNode(NodeUnavailable):
    """Another process was this host's node for the whole time limit. That process is writing, or hangs."""


class Queued(NamedTuple):
    """A proposal that is waiting for the node to start. With no payloads it only waits, and `done` receives []."""

    payloads: list[bytes]
    deadline: float
    done: Done
    # Called with the reason, instead of `done`, if the node cannot be started.
    refused: Callable[[NodeUnavailable], None] | None = None


class HostProposer(Proposer):
    """The proposer of an application's process. Thread-safe; one for each process.

    Calls go to `_node` if there is one, and to `raft run` if there is no `_supervisor` thread. Otherwise the supervisor
    is starting or stopping the node, and calls wait in `_queue`.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.may_become_node = True  # otherwise all calls wait for `raft run`
        self.waits_for_raft_run = True  # which may be restarting. Under `runserver`, calls fail at once instead
        self.runs_scheduled_calls = False  # whether a node in this process does; see runserver.py
        self._client = connect(self.settings)
        self._own_database = OwnDatabaseGuard(settings)
        self._start_over()

    def _start_over(self) -> None:
        """Reset the state, at startup and in a forked child, which has neither the parent's node nor its threads."""
        # Guards updates to the fields below, except the last one. Methods marked "Requires `_changed`" expect the lock
        # held.
        self._changed = threading.Condition()
        self._node: Node | None = None  # the in-process node, while it accepts calls; set by the supervisor
        # Those of the latest in-process node, whose hooks continue if it stops for another process.
        self._hook_waiters: HookWaiters | None = None
        self._supervisor: threading.Thread | None = None  # the thread that runs _supervise(), if any
        self._queue: list[Queued] = []  # in arrival order
        self._outstanding = 0  # payloads and reads that the in-process node has not answered yet
        self._used_at = 0.0  # when the node last took the queue or answered, or a write lock ended; 0 if never
        # The keys of the write locks that this process holds or has requested as the node, and the process's
        # allocations.
        self._write_locks: set[object] = set()
        self._gives_way = False  # whether the node stops for another process as soon as no lock is held
        self._leaving = False  # whether a thread is waiting in leave()
        self._forks = 0  # threads that are about to fork
        self._is_still = True  # no node is starting, running or stopping here, so a fork is safe; see _has_work()
        # The error from a failed log write, after which this process must never become the node again.
        self._failure = ""  # set only by the supervisor

    # ports.Proposer

    def propose(self, payloads: list[bytes], timeout: float, done: Done) -> None:
        """Propose payloads, without waiting for their outcomes.

        See ports.Proposer. Raises NodeUnavailable or Overloaded, in which case nothing was sent.
        """
        with self._changed:
            node = self._node
            if node is not None:
                self._outstanding += len(payloads)
            elif self._supervisor is not None:
                self._queue.append(Queued(payloads, clock.monotonic() + timeout, done))
                return
        if node is not None:
            node.service.propose(payloads, timeout, self._counted(done))
            return
        if self._is_for_raft_run():
            self._client.propose(payloads, timeout, done)
        else:
            self._become_for(Queued(payloads, clock.monotonic() + timeout, done))

    def may_block(self) -> bool:
        """Return whether a call would first have to wait for a connection.

        See ports.Proposer.
        """
        return self._supervisor is None and self._client.may_block()

    def is_alone(self) -> bool:
        """Return whether there is no other member, or no cluster yet. A read then need not start the node."""
        return is_marked(self.settings.data_dir, ALONE) or self.would_create_cluster()

    def would_create_cluster(self) -> bool:
        """Return whether the first proposal would create a new cluster with only this node.

        See ports.Proposer.
        """
        settings = self.settings
        return settings.members.keys() == {settings.node_id} and not (settings.data_dir / METADATA).exists()

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        """Return whether the proposal `key` is committed, and the node is progressing towards its entry.

        See ports.Proposer.
        """
        with self._changed:
            node = self._node
        return (node.service if node is not None else self._client).is_being_applied(key, timeout)

    def watch_hooks(self, key: bytes, timeout: float, done: Callable[[], None]) -> None:
        """Ask to be told when the hooks of the committed call `key` have ended.

        See ports.Proposer.
        """
        if self._hook_waiters is not None and self._client.may_block():
            self._hook_waiters.add(key, done)
        else:
            self._client.watch_hooks(key, timeout, done)

    def note_hooks_ended(self, key: bytes) -> None:
        """Tell the caller of the call `key` that its hooks have ended.

        See ports.Proposer. The command worker of a node in this process tells that node directly.
        """
        self._client.note_hooks_ended(key)

    def read(self, timeout: float, done: ReadDone, *, accepts_lease: bool = False) -> None:
        """Ask for an index that is safe to read at, without waiting for the answer.

        See ports.Proposer. Raises NodeUnavailable.
        """
        with self._changed:
            is_away = self._supervisor is None
        if is_away and self._is_for_raft_run():
            self._client.read(timeout, done, accepts_lease=accepts_lease)
            return
        deadline = clock.monotonic() + timeout

        def arrived(_: list[Outcome]) -> None:
            try:
                self._read_here_or_away(max(deadline - clock.monotonic(), 0.001), done)
            except NodeUnavailable as error:
                done(0, str(error))

        self._become_for(Queued([], deadline, arrived, lambda error: done(0, str(error))))

    def confirm_primary(self, timeout: float, done: ReadDone) -> None:
        """Ask for the epoch in which the leader is PostgreSQL's primary.

        See ports.Proposer. Without `raft run` this states no epoch, which is always safe. Raises NodeUnavailable.
        """
        with self._changed:
            is_away = self._supervisor is None
        if is_away and self._is_for_raft_run():
            self._client.confirm_primary(timeout, done)
        else:
            done(0, "")

    def cluster_time(self, timeout: float) -> int:
        """Return the node's estimate of the cluster's time, in microseconds since the epoch.

        See ports.Proposer.
        """
        use = object()
        try:
            return self._service_for(use, timeout).cluster_time(timeout)
        finally:
            self._write_lock_is_over(use)

    def read_lease(self) -> ReadLease | None:
        """Return this host's read lease, if it holds one now.

        See ports.Proposer. A node in this process is too short-lived to need one.
        """
        return self._client.read_lease()

    def _read_here_or_away(self, timeout: float, done: ReadDone) -> None:
        def counted(index: int, reason: str) -> None:
            self._answered(1)
            done(index, reason)

        with self._changed:
            node = self._node
            if node is not None:
                self._outstanding += 1
        if node is not None:
            node.service.read(timeout, counted)
        else:
            self._client.read(timeout, done)

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        """Wait for the cluster's write lock, or renew it.

        See ports.Proposer. While this process holds the lock, it remains the node.
        """
        with self._changed:
            if claim.key not in self._write_locks:  # or threads that take turns would keep other processes out
                self._changed.wait_for(lambda: not self._gives_way or self._node is None, claim.timeout)
        try:
            service = self._service_for(claim.key, max(claim.timeout, claim.leader_timeout / 2))
        except OtherProcessIsNode as error:
            return ClaimAnswer(ClaimStatus.LOCKED, reason=str(error).removesuffix(". Try again"))
        answer = service.claim_write_lock(claim)
        if answer.status is not ClaimStatus.HELD:
            self._write_lock_is_over(claim.key)
        return answer

    def allocate_keys(self, key_request: KeyRequest, timeout: float) -> AllocatedKeys | None:
        """Wait for keys from the leader's sequence, or return None on timeout.

        See ports.Proposer.
        """
        use = object()
        try:
            return self._service_for(use, timeout).allocate_keys(key_request, timeout)
        finally:
            self._write_lock_is_over(use)

    def check_space(self, space: RequiredSpace) -> str:
        """Return why this host or a majority lacks the disk space, or "".

        See ports.Proposer. Raises NodeUnavailable or RequestFailed.
        """
        use, timeout = object(), self.settings.proposal_timeout
        try:
            service = self._service_for(use, timeout)
            if service is not self._client:
                return service.check_space(space)
            return self._client.send(CheckSpace(space), timeout, waits=True)
        finally:
            self._write_lock_is_over(use)

    def has_raft_run(self) -> bool:
        """Return whether the node is a process of its own. Otherwise nobody can ask for its metrics or activity."""
        return not self._client.may_block() or not self.is_alone()

    def report_waits(self, report: ProcessReport) -> Causes:
        """Send this process's waits to the node, and return their causes. See waits.Reporter."""
        try:
            return self._client.send(ReportWaits(report), REPORT_TIMEOUT)
        except NodeUnavailable, RequestFailed:
            unrelated = (None, WaitEvent.PRIMARY, WaitEvent.HOOKS)
            waits = [each for each in report.activities if each.event not in unrelated]
            is_down = self._client.may_block()
            return {each.id: (WaitEvent.NODE if is_down else each.event, NOT_ANSWERING) for each in waits if each.event}

    def _service_for(self, use: object, timeout: float) -> Proposer:
        """Return `raft run`, or else the node in this process, which stays until `use` is over. Blocks.

        Raises NodeUnavailable.
        """
        with self._changed:
            if self._node is not None:
                self._write_locks.add(use)
                return self._node.service
            is_away = self._supervisor is None
        if is_away and self._is_for_raft_run():
            return self._client
        arrived: Future[Proposer] = Future()

        def here(_: list[Outcome]) -> None:
            with self._changed:
                if self._node is not None:
                    self._write_locks.add(use)
                arrived.set_result(self._client if self._node is None else self._node.service)

        deadline = clock.monotonic() + timeout
        self._become_for(Queued([], deadline, here, arrived.set_exception))
        return arrived.result()

    def release_write_lock(self, key: bytes) -> None:
        with self._changed:
            node = self._node
        self._write_lock_is_over(key)
        (node.service if node is not None else self._client).release_write_lock(key)

    def _write_lock_is_over(self, use: object) -> None:
        with self._changed:
            if use in self._write_locks:
                self._write_locks.remove(use)
                self._used_at = clock.monotonic()

    def leave(self, timeout: float = STOP_TIMEOUT) -> None:
        """Stop the node if it is running in this process. Blocks until the data directory is released."""
        log_queues.flush()  # a handler that saves rows still needs the node
        with self._changed:
            supervisor = self._supervisor
            self._leaving = True
            self._changed.notify_all()
        if supervisor is not None:
            supervisor.join(timeout)
        with self._changed:
            self._leaving = False

    def stop_threads(self) -> None:
        """Stop the node in this process, and disconnect from `raft run`. The next call starts or connects again."""
        self.leave()
        client, self._client = self._client, connect(self.settings)
        client.close()

    def before_fork(self) -> None:
        """Stop the node until after_fork(), because the node's threads use SQLite. Blocks for FORK_TIMEOUT at most."""
        with self._changed:
            self._forks += 1
            self._changed.notify_all()
            if self._outstanding and any(is_writing() for is_writing in forks.in_write_transaction):
                return  # an outstanding proposal is waiting for this very thread
            if not self._changed.wait_for(lambda: self._is_still, FORK_TIMEOUT):
                text = "this process forked while acting as the node: the child may find the database locked. "
                text += "To avoid this, run the node with `manage.py raft run`"
                logger.warning(text, extra=log_fields("fork_beside_node"))

    def after_fork(self) -> None:
        """Let the node start again, in the parent."""
        with self._changed:
            self._forks -= 1
            self._changed.notify_all()

    # Becoming the node

    def _is_for_raft_run(self) -> bool:
        """Return whether a call goes to `raft run`, which is running or must be waited for. May block to connect.

        Otherwise this process should become the node. Raises NodeUnavailable if the process must not, or if the log of
        `raft run` is applied to another database.
        """
        settings = self.settings
        if not (self._client.may_block() and self.may_become_node) or is_marked(settings.data_dir, SEVERAL_VOTERS):
            if not self.waits_for_raft_run and self._client.may_block() and not is_listening(settings):
                raise NodeUnavailable(f"no node runs on this host: {HOW_TO_START}")
        else:
            try:
                self._client.connect()
            except NodeUnavailable as error:
                self._refuse_to_become(error)
                return False
        self._own_database.check()
        return True

    def _refuse_to_become(self, error: NodeUnavailable) -> None:
        """Raise NodeUnavailable if this process must not become the node."""
        settings = self.settings
        if self._failure:
            raise NodeUnavailable(
                f"this process was the node until its log failed ({self._failure}): restart the process"
            )
        if not (settings.data_dir / METADATA).exists() and set(settings.members) != {settings.node_id}:
            raise NodeUnavailable(f"no node runs on this host: {HOW_TO_START} ({error})") from error

    def _become_for(self, queued: Queued) -> None:
        with self._changed:
            self._queue.append(queued)
            if self._node is not None:  # another thread was faster
                self._submit_queue()
            elif self._supervisor is None:
                self._supervisor = threading.Thread(target=self._supervise, name="raftlog-host", daemon=True)
                self._supervisor.start()

    def _supervise(self) -> None:
        """Run the node for as long as there are proposals. This is the body of the supervisor thread."""
        try:
            while self._has_work():
                try:
                    with log_queues.handlers_in_background():
                        if (node := self._become()) is not None:
                            self._stay(node)
                except NodeUnavailable as error:
                    if not self._hand_to_client():
                        self._refuse_queue(str(error))
                except OtherDatabase as error:
                    self._refuse_queue(f"{error}. {WHAT_TO_DO}", kind=NodeOfOtherDatabase)
                except (RaftlogError, DjangoDatabaseError, OSError) as error:
                    self._refuse_queue(f"this process cannot be the node: {error}. {WHY}")
        except BaseException:
            self._refuse_queue("the thread raftlog-host has died; see the log for the error, and restart this process")
            self._has_work()
            raise

    def _has_work(self) -> bool:
        """Return whether proposals are waiting. If not, atomically record that the supervisor thread is ending."""
        with self._changed:
            self._is_still = True
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._forks)
            if self._queue:
                self._is_still = False
                return True
            self._supervisor = None
            return False

    def _become(self) -> Node | None:
        """Start the node, or return None if `raft run` took over the queue, the queue expired, or a fork is pending."""
        node = Node(self.settings, runs_scheduled_calls=self.runs_scheduled_calls)
        return node if node.start_or_wait(self._keep_waiting, self._refuse_several_voters) else None

    def _refuse_several_voters(self, raft: Raft) -> None:
        """Raise NodeUnavailable unless the log says that this node is the cluster's only voter."""
        voters = raft.configuration.all_voters
        if voters != {raft.node_id}:
            several = f"the cluster's voters are {', '.join(sorted(voters))}" if voters else "it has joined no cluster"
            raise NodeUnavailable(f"no node runs on this host, and {several}: {HOW_TO_START}")

    def _keep_waiting(self, in_use: DirectoryInUse, attempt: int) -> bool:
        """Return whether the supervisor still needs the data directory, which another process holds."""
        late = f"another process was this host's node for the whole time limit: {in_use}. Try again"
        self._refuse_queue(late, due_by=clock.monotonic(), kind=OtherProcessIsNode)
        with self._changed:
            if self._forks:
                return False  # the supervisor thread tries again after the fork
            is_leaving = self._leaving
        if is_leaving:
            self._refuse_queue(f"this process is exiting before it could become the node: {in_use}. Try again")
        return not is_leaving and not self._hand_to_client()

    def _hand_to_client(self) -> bool:
        """Send the queue through the socket of `raft run`. Return False if none is listening or must be waited for."""
        while True:
            with self._changed:
                if not self._queue:
                    return True
                queued = self._queue[0]
            if not (is_marked(self.settings.data_dir, SEVERAL_VOTERS) or is_listening(self.settings)):
                return False
            try:
                self._own_database.check()
                if queued.payloads:
                    self._client.propose(queued.payloads, max(queued.deadline - clock.monotonic(), 0.001), queued.done)
                else:
                    queued.done([])
            except NodeUnavailable:
                return False
            with self._changed:
                self._queue.pop(0)

    # Being the node. The supervisor thread runs _stay() and _must_stop().

    def _stay(self, node: Node) -> None:
        """Run the node until it is idle, another process asks for it, or a node thread dies."""
        came_at = clock.monotonic()
        wanted = Interest(self.settings.data_dir)
        with self._changed:
            self._hook_waiters = node.service.state.hook_waiters
            self._node = node
            self._submit_queue()
        while not self._must_stop(node, clock.monotonic() - came_at, wanted.is_shown()):
            with self._changed:
                if not (self._leaving or self._forks):
                    self._changed.wait(POLL_INTERVAL)
        if node.failed.is_set():
            if isinstance(node.service.failed_by, StorageFailed):  # the state of the disk is now unknown
                self._failure = node.failure
            logger.critical(
                "this process is no longer the node: %s. Fix the cause and restart the process",
                node.failure,
                extra=log_fields("node_stopped", reason=node.failure),
            )
        node.stop()
        if wanted.is_shown():
            clock.sleep(YIELD)

    def _must_stop(self, node: Node, stay: float, is_wanted: bool) -> bool:
        """Decide whether the node must stop now. If so, queue new proposals and wait for outstanding answers."""
        with self._changed:
            now = clock.monotonic()
            has_calls = bool(node.service.state.proposals.calls)  # a scheduled call has no caller who waits
            in_use = self._outstanding > 0 or bool(self._write_locks) or has_calls
            idle = 0.0 if in_use else now - self._used_at
            self._gives_way = is_wanted and stay > SHORTEST_STAY
            self._changed.notify_all()
            hurried = (is_wanted and not in_use) or (self._gives_way and not self._write_locks)
            must = self._leaving or hurried or idle > IDLE_TIME or node.failed.is_set()
            if not (must or self._forks):
                return False
            self._node = None
            limit = DRAIN_TIMEOUT if must else FORK_TIMEOUT / 2
            failed = node.failed.is_set
            self._changed.wait_for(lambda: not self._outstanding or failed() or not (must or self._forks), limit)
            if must or not self._outstanding or failed():
                return True
            self._node = node  # an outstanding proposal waits for the thread that forks
            self._submit_queue()
            return False

    def _submit_queue(self) -> None:
        """Submit the queue to the node, in order. Requires `_changed`. The node answers on other threads."""
        node = self._node
        assert node is not None
        queue, self._queue = self._queue, []
        self._used_at = now = clock.monotonic()
        for payloads, deadline, done, _ in queue:
            if payloads:
                self._outstanding += len(payloads)
                node.service.propose(payloads, max(deadline - now, 0.001), self._counted(done))
            else:
                done([])

    def _counted(self, done: Done) -> Done:
        def counted(outcomes: list[Outcome]) -> None:
            with self._changed:  # an entry ends its write lock, which may have been renewed until now
                self._write_locks.difference_update(outcome.key for outcome in outcomes)
            self._answered(len(outcomes))
            done(outcomes)

        return counted

    def _answered(self, count: int) -> None:
        with self._changed:
            self._outstanding -= count
            self._used_at = clock.monotonic()
            if not self._outstanding and self._node is None:
                self._changed.notify_all()

    def _refuse_queue(
        self, text: str, due_by: float = float("inf"), kind: type[NodeUnavailable] = NodeUnavailable
    ) -> None:
        """Fail the queued calls whose deadline is no later than `due_by`. Call this without holding `_changed`."""
        with self._changed:
            over = [queued for queued in self._queue if queued.deadline <= due_by]
            self._queue = [queued for queued in self._queue if queued.deadline > due_by]
        result = msgspec.msgpack.encode((NodeUnavailable.__name__, text))
        for queued in over:
            if queued.refused is not None:
                queued.refused(kind(text))
                continue
            queued.done([Outcome(payload[KEY], NOT_PROPOSED, 0, result) for payload in queued.payloads])
