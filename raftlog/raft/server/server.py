"""RaftServer: the monitor and all threads of one node, started and stopped together.

The server depends on neither Django nor sockets: the network is a ChannelFactory and the database is a StateMachine.
The transport's consumers pass inbound messages to the server, and callers in this process use the server as a
ports.Proposer.
"""

import logging
import os
import random
import threading
import weakref
from collections import deque
from collections.abc import Callable, Container, Sequence
from concurrent.futures import Future
from functools import partial
from queue import SimpleQueue
from typing import Final

from raftlog.exceptions import NotProposed, PayloadTooLarge
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import LogCompacted, LogTruncated
from raftlog.raft.consensus.entries import CLIENT_KINDS, HEADER_BYTES, KEY
from raftlog.raft.consensus.events import ConfigurationChanged, Event, MemberLeft
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.state import Role
from raftlog.raft.coordinator.messages import AllocatedKeys, ClaimAnswer, KeyRequest, ReadDone, WriteLockClaim
from raftlog.raft.log.interface import HardStateStore, LogStore
from raftlog.raft.server import ports
from raftlog.raft.server.apply import StateMachineThread
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run
from raftlog.raft.server.entry_rules import DEFAULT_RULES, EntryRules
from raftlog.raft.server.event_fields import event_fields
from raftlog.raft.server.lease_page import LeasePage, ReadLease, new_descriptor
from raftlog.raft.server.log_sync import log_sync_main
from raftlog.raft.server.monitor import Monitor
from raftlog.raft.server.peer import Peer
from raftlog.raft.server.ports import PeerMessage
from raftlog.raft.server.problems import Problem
from raftlog.raft.server.threads import NodeThread, SetStatus
from raftlog.raft.server.timers import election_timer_main, step_down_timer_main

logger = logging.getLogger("raftlog.runtime")

MAX_TRANSFER_EXTENSION: Final = 2.0  # seconds of its extended timeout that a node which may be stopping waits for
DRAIN_TIMEOUT: Final = 2.0  # seconds that a stopping node waits for its holder of the write lock
DRAIN_INTERVAL: Final = 0.005  # seconds


class RaftServer(ports.Proposer):
    """The threads of one node. Call start() once and stop() once. Any thread may call the other methods."""

    def __init__(
        self,
        raft: Raft,
        log_store: LogStore,
        hard_state_store: HardStateStore,
        machine: ports.StateMachine,
        channel_factory: ports.ChannelFactory,
        *,
        max_waiting_proposals: int,
        max_payload_bytes: int,
        peers: list[str],
        rng: random.Random,
        on_event: Callable[[Event], None] = lambda event: None,
        on_applied: ports.OnApplied = lambda index, outcomes: None,
        on_learner_removed: Callable[[str], None] = lambda node_id: None,
        is_applying: Callable[[], bool] = lambda: False,
        rules: EntryRules = DEFAULT_RULES,
    ) -> None:
        self.state = ConsensusState(
            raft,
            log_store,
            hard_state_store,
            Monitor(),
            max_waiting_proposals=max_waiting_proposals,
            on_event=self._on_event,
            rules=rules,
        )
        self._tell_event = on_event
        # Set once, with `failure` and `failed_by`, when a thread has died: the process must end.
        self.failed = threading.Event()
        self.failure = ""
        self.failed_by: BaseException | None = None
        self.machine = machine
        # snapshots/component.py or a test cluster replaces this before start(), if there is a database.
        self.maintenance = ports.MaintenanceHooks()
        self._is_applying = is_applying  # whether apply makes progress, rather than waiting for the database or a lock
        # Answers check_space(). node/disk_space.py sets this before start().
        self.space_check: Callable[[ports.RequiredSpace], str] = lambda space: ""
        self._max_payload_bytes = max_payload_bytes
        # The `callers` thread's queue of functions (None ends the thread) and of proposals. Any thread may add to them.
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._proposals: deque[ports.Proposal] = deque()
        # Every other member -> that member's connection. Changes: _add_peer(), _follow_members(), inside the monitor.
        self.peers: dict[str, Peer] = {}
        self.state.peers = self.peers
        self._temporary_learners: set[str] = set()  # as of the last _follow_members()
        self._on_learner_removed = on_learner_removed  # called outside the monitor, for a former temporary learner
        self._channel_factory = channel_factory
        self._jitter = rng.random
        self._is_started = False  # start() sets this. From then on a new peer's thread starts at once
        # Protects `threads`. The event loop takes this lock, so its holder must never wait for the monitor.
        self._threads_lock = threading.Lock()
        self.threads: list[NodeThread] = []
        self.add_thread("log-sync", partial(log_sync_main, self.state))
        self.add_thread(
            "apply", lambda doing: StateMachineThread(self.state, machine, on_applied, self.maintenance, doing).main()
        )
        self.add_thread("election-timer", partial(election_timer_main, self.state))
        self.add_thread("step-down-timer", partial(step_down_timer_main, self.state))
        self.add_thread("callers", self._callers_main)
        for peer in peers:
            self._add_peer(peer)

    def add_thread(
        self, name: str, main: Callable[[SetStatus], None], wake: Callable[[], None] | None = None
    ) -> NodeThread:
        """Create and register a thread, and forget the threads that have ended. Monitor: not needed."""
        thread = NodeThread(f"raftlog-{self.state.raft.node_id}-{name}", main, self.died, wake)
        with self._threads_lock:
            self.threads[:] = [known for known in self.threads if known.doing != "ended"] + [thread]
        return thread

    def start(self) -> None:
        for thread in self.threads:
            thread.start()
        self._is_started = True
        self._follow_members()

    # Peers come and go with the configuration

    def _add_peer(self, peer: str) -> None:
        connection = Peer(self.state, peer, self._channel_factory(peer), self._jitter, self.start_thread)
        self.peers[peer] = connection
        thread = self.add_thread(f"peer-{peer}", connection.main)
        if self._is_started:
            thread.start()

    def _follow_members(self) -> None:
        """Start a thread for each new member, and end the threads of servers that have left. Monitor: takes it."""
        ending = []
        with self.state.monitor:
            raft = self.state.raft
            if self.state.stopping or (raft.log.is_empty and raft.first_members is not None):
                return
            for peer in [peer for peer in self.peers if not raft.sends_to(peer)]:
                ending.append(self.peers.pop(peer))
            for peer in sorted(raft.configuration.all_servers.keys() - self.peers.keys() - {raft.node_id}):
                if raft.sends_to(peer):
                    self._add_peer(peer)
            departed = self._temporary_learners - raft.configuration.temporary_learners.keys()
            self._temporary_learners = set(raft.configuration.temporary_learners)
            for peer in departed:
                self.state.forget(peer)
        for left in ending:
            left.close()
        for peer in departed:
            self._on_learner_removed(peer)

    def _on_event(self, event: Event) -> None:
        """Handle an event. Called by the thread that has just left the monitor."""
        level, node_id = logging.WARNING if event.is_warning else logging.INFO, self.state.raft.node_id
        logger.log(level, "%s %s", node_id, event, extra=event_fields(node_id, event))
        if isinstance(event, ConfigurationChanged | MemberLeft) and self._is_started:
            self._follow_members()
        self._tell_event(event)

    # Stopping

    def stop(self, timeout: float) -> list[str]:
        """Transfer leadership, fail the waiting calls, and end all threads within `timeout` seconds.

        Return the names of the threads that did not end in time. Monitor: must not be held.
        """
        deadline = self.state.monitor.monotonic() + timeout
        if not self.failed.is_set():
            self._drain_write_lock(min(DRAIN_TIMEOUT, timeout / 3))
            self._release_lease(min(deadline, self.state.monitor.monotonic() + self.state.raft.settings.vote_hold))
            wait = min(2 * self.state.raft.election_timeout, timeout / 2)
            self._hand_over(min(deadline, self.state.monitor.monotonic() + wait))
        self._calls.put(None)
        self.state.stop("the node is stopping")
        for peer in list(self.peers.values()):
            peer.close()
        with self._threads_lock:
            wakes = [thread.wake for thread in self.threads if thread.wake and thread.doing != "ended"]
        for wake in wakes:
            wake()
        self.machine.stop()
        return [t.name for t in list(self.threads) if not t.join(deadline - self.state.monitor.monotonic())]

    def _drain_write_lock(self, timeout: float) -> None:
        """Let a holder on this host commit, because its lock would not outlast a restart.

        Monitor: takes it.
        """
        state = self.state
        deadline = state.monitor.monotonic() + timeout
        run(state.call_locked(lambda raft, now: state.coordinator.claims.stop(holders_too=False)))
        with state.monitor:
            while (now := state.monitor.monotonic()) < deadline:
                if not state.coordinator.claims.open:
                    return
                state.role_changed.wait_until(now + DRAIN_INTERVAL)

    def _release_lease(self, deadline: float) -> None:
        """Give up this host's read lease, and wait until the leader knows that, or until `deadline`.

        Commits would otherwise wait for the lease to expire. Monitor: takes it.
        """
        state = self.state
        with state.monitor:
            state.lease.give_up()
            while state.raft.is_granted_lease and (now := state.monitor.monotonic()) < deadline:
                state.role_changed.wait_until(now + DRAIN_INTERVAL)

    def hand_over(self) -> None:
        """Transfer leadership if this node leads. Blocks for up to two election timeouts. Monitor: takes it."""
        raft = self.state.raft
        timeout = min(raft.election_timeout, raft.settings.election_timeout + MAX_TRANSFER_EXTENSION)
        self._hand_over(self.state.monitor.monotonic() + 2 * timeout)

    def _hand_over(self, deadline: float) -> None:
        """Transfer leadership to the best responsive voter, and wait until this node is no longer the leader."""
        state = self.state

        def transfer(raft: Raft, now: float) -> str:
            to = self._best_successor() if raft.role is Role.LEADER else ""
            if to:
                raft.transfer_leadership(to, now)
            return to

        if to := state.call_locked(transfer):
            logger.info("%s hands leadership over to %s", state.raft.node_id, to)
            with state.monitor:
                while state.raft.role is Role.LEADER and state.monitor.monotonic() < deadline:
                    state.role_changed.wait_until(deadline)

    def best_successor(self) -> str:
        """Return the connected voter that should lead next, or "" if there is none. Monitor: takes it."""
        with self.state.monitor:
            return self._best_successor()

    def _best_successor(self) -> str:
        """Return the connected voter that should lead next, or "" if there is none. Monitor: held."""
        connected = [node_id for node_id, peer in self.peers.items() if peer.connected]
        return self.state.raft.best_successor(self.state.monitor.monotonic(), connected)

    def stop_serving(self, problem: Problem) -> None:
        """Stop serving reads and proposals, and transfer leadership or else resign.

        Monitor: must not be held. Blocks for up to two election timeouts.
        """
        self.state.stop_serving(problem)
        self.hand_over()
        self.state.call_locked(lambda raft, now: raft.resign(now, problem.text))

    def died(self, name: str, error: BaseException) -> None:
        """Record that a thread died with an exception, so the process must exit. Thread-safe."""
        if not self.failed.is_set():
            self.failed_by = error
            self.failure = f"thread {name} died: {type(error).__name__}: {error}"
            self.failed.set()

    def note_address(self, node_id: str, address: str) -> None:
        """Record that a member was reached at `address`, and reports it as its own. Monitor: takes it."""
        self.state.call_locked(lambda raft, now: raft.note_address(node_id, address))

    def read_entry(self, index: int) -> bytes | None:
        """Return the payload of an entry, or None if it is not in this node's log. Monitor: takes it."""
        state = self.state
        with state.monitor:
            if not state.raft.log.first_index <= index <= state.raft.log.stable_index:
                return None
            batch = state.raft.log.slice(index, index, 1)
        try:
            batch = batch or state.log_store.read(index, index, 1)
        except LogCompacted, LogTruncated:
            return None
        return batch.payloads[0]

    # Messages and connections of peers, from the transport

    def arrived(self, message: PeerMessage) -> None:
        """Record the message's arrival before a thread handles it (rule: one disk writer)."""
        self.state.arrived(message, self.state.monitor.monotonic())

    def serve(
        self, peer_id: str, messages: Sequence[PeerMessage], arrived_at: float, reply: Callable[[PeerMessage], None]
    ) -> bool:
        """Handle a peer's authenticated requests in order. Return False if the peer is not a member.

        `arrived_at` is the time of utils.clock.monotonic(). Any thread may call `reply`, any number of times. Raises
        StorageFailed, which ends the node. Monitor: takes it.
        """
        if not self.knows(peer_id):
            return False
        for message in messages:
            self.state.arrived(message, arrived_at)
        if not self.state.stopping:
            self.state.handle_requests(peer_id, messages, reply)
        return True

    def start_thread(self, name: str, main: Callable[[SetStatus], None], wake: Callable[[], None]) -> None:
        """Run `main` in a new thread. When the node stops, it calls `wake`, which must make `main` return."""
        self.add_thread(name, main, wake).start()
        if self.state.stopping:  # stop() may have called the other functions already
            wake()

    def knows(self, node_id: str) -> bool:
        """Return whether this node accepts messages from `node_id` (see Raft.knows). Monitor: takes it."""
        if node_id in self.peers:
            return True
        with self.state.monitor:
            return self.state.raft.knows(node_id, self.state.monitor.monotonic())

    def peer_connected(self, peer_id: str) -> None:
        logger.info("%s: %s has connected", self.state.raft.node_id, peer_id)
        if (peer := self.peers.get(peer_id)) is not None:
            peer.retry_now()

    def reconnect(self, peer_id: str) -> None:
        """Reconnect to a peer at once, because another process may now be at its address. Monitor: takes it."""
        if (peer := self.peers.get(peer_id)) is not None:
            peer.reconnect()

    def peer_disconnected(self, peer_id: str) -> None:
        """Handle the end of this peer's inbound connection. Monitor: takes it.

        If the peer was the leader, this soon triggers a pre-vote, which is harmless.
        """

        def lose(raft: Raft, now: float) -> None:
            raft.suspect_leader(peer_id, now)
            self.state.coordinator.locks.node_lost(peer_id, now)

        self.state.call_locked(lose)

    # Callers: see ports.Proposer

    def _refuse_if_stopping(self) -> None:
        if self.state.stopping:
            raise NodeUnavailable("the node is stopping. Try again after it has restarted, or on another host")

    def propose(self, payloads: list[bytes], timeout: float, done: ports.Done) -> None:
        self._refuse_if_stopping()
        self._proposals += self._valid([(payloads, timeout, done)])
        self._calls.put(self._propose_waiting)

    def _propose_waiting(self) -> None:
        """Propose everything in the queue, leaving nothing for the calls that later proposals scheduled."""
        if proposals := [self._proposals.popleft() for _ in range(len(self._proposals))]:
            self.state.propose(proposals)

    def _callers_main(self, set_status: SetStatus) -> None:
        """Run the thread that enters the monitor for callers in this process, so that they do not wait."""
        set_status("waiting for calls")
        while (call := self._calls.get()) is not None:
            set_status("serving a caller")
            call()
            set_status("waiting for calls")

    def propose_here(self, proposals: list[ports.Proposal], resent: Container[bytes] = ()) -> None:
        """Submit proposals in the calling thread. Unlike propose(), this may block and may call `done` itself.

        Monitor: takes it.
        """
        self.state.propose(self._valid(proposals), resent)

    def _valid(self, proposals: list[ports.Proposal]) -> list[ports.Proposal]:
        """Convert each timeout to a deadline, and reject the payloads that no node could apply.

        The callers of rejected payloads are notified.
        """
        now = self.state.monitor.monotonic()
        good: list[ports.Proposal] = []
        for payloads, timeout, done in proposals:
            taken = []
            refused = []
            for payload in payloads:
                if len(payload) < HEADER_BYTES or payload[0] not in CLIENT_KINDS:
                    text = "the payload has no client header: this is a bug in raftlog"
                    refused.append(ports.not_proposed(payload[KEY], InvalidEntry, text))
                elif len(payload) > self._max_payload_bytes:
                    text = (
                        f"the payload has {len(payload)} bytes; the limit is {self._max_payload_bytes}: "
                        "split the command into smaller ones"
                    )
                    refused.append(ports.not_proposed(payload[KEY], PayloadTooLarge, text))
                # This node may lead by the time the entry is placed.
                elif malformed := self.state.find_malformed([payload]):
                    refused.append(ports.not_proposed(payload[KEY], NotProposed, malformed[payload[KEY]]))
                else:
                    taken.append(payload)
            if taken:
                good.append((taken, now + timeout, done))
            if refused:
                self._calls.put(partial(done, refused))
        return good

    def is_being_applied(self, key: bytes, timeout: float = 0.0) -> bool:
        """Return whether the proposal `key` is committed, and the node is progressing towards its entry.

        See ports.Proposer. Monitor: takes it.
        """
        state = self.state
        with state.monitor:
            if key == ports.LONG_ENTRY:
                serves = state.raft.leader_id != "" and not state.not_serving
                is_committed = serves and state.apply_pace.is_delayed(state.monitor.monotonic())
            else:
                is_committed = state.proposals.is_committed(key)
        return is_committed and self._is_applying()

    def watch_hooks(self, key: bytes, timeout: float, done: Callable[[], None]) -> None:
        """Ask to be told when the hooks of the committed call `key` have ended.

        See ports.Proposer. Monitor: not needed.
        """
        self.state.hook_waiters.add(key, done)

    def note_hooks_ended(self, key: bytes) -> None:
        """Tell the caller of the call `key` that its hooks have ended.

        See ports.Proposer. Monitor: takes it.
        """
        self.state.note_hooks_ended(key)

    def read(self, timeout: float, done: ReadDone, *, accepts_lease: bool = False) -> None:
        self._refuse_if_stopping()
        deadline = self.state.monitor.monotonic() + timeout
        self._calls.put(lambda: self.state.read(deadline, done, accepts_lease=accepts_lease))

    def confirm_primary(self, timeout: float, done: ReadDone) -> None:
        self._refuse_if_stopping()
        deadline = self.state.monitor.monotonic() + timeout
        self._calls.put(lambda: self.state.read(deadline, done, accepts_lease=True, is_for_primary=True))

    def read_here(
        self, timeout: float, done: ReadDone, *, accepts_lease: bool = False, is_for_primary: bool = False
    ) -> None:
        """Ask for a read index in the calling thread.

        Unlike read(), this may block and may call `done` itself. Monitor: takes it.
        """
        self._refuse_if_stopping()
        deadline = self.state.monitor.monotonic() + timeout
        self.state.read(deadline, done, accepts_lease=accepts_lease, is_for_primary=is_for_primary)

    def cluster_time(self, timeout: float) -> int:
        """Return the node's estimate of the cluster's time, in microseconds since the epoch.

        See ports.Proposer. Monitor: takes it.
        """
        return self.state.cluster_time()

    def read_lease(self) -> ReadLease | None:
        """Return this host's read lease, if it holds one now.

        See ports.Proposer. Monitor: not needed.
        """
        return self.state.lease.page.read()

    def share_lease(self) -> int:
        """Publish the lease in shared memory, and return its file descriptor, or -1. Monitor: takes it.

        The descriptor stays open for as long as this object exists, because a service thread may be about to pass the
        descriptor.
        """
        if not self.state.raft.settings.read_lease or (descriptor := new_descriptor()) < 0:
            return -1
        weakref.finalize(self, os.close, descriptor)
        with self.state.monitor:
            self.state.lease.move_to(LeasePage(descriptor))
        return descriptor

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        """Wait for the cluster's write lock, or renew it.

        See ports.Proposer. Monitor: takes it.
        """
        answer: Future[ClaimAnswer] = Future()
        self.state.claim_write_lock(claim, answer.set_result, lambda: True)
        return answer.result()

    def release_write_lock(self, key: bytes) -> None:
        self.state.release_write_lock(key)

    def allocate_keys(self, key_request: KeyRequest, timeout: float) -> AllocatedKeys | None:
        """Wait for keys from the leader's sequence, or return None on timeout.

        See ports.Proposer. Monitor: takes it.
        """
        answer: Future[AllocatedKeys | None] = Future()
        self.state.allocate_keys(key_request, timeout, answer.set_result)
        return answer.result()

    def check_space(self, space: ports.RequiredSpace) -> str:
        """Return why this host or a majority lacks the disk space, or "".

        See ports.Proposer. Monitor: must not be held.
        """
        return self.space_check(space)
