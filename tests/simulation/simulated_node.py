"""One node of a simulated cluster: the real core, ConsensusState and storage, driven by events instead of threads.

Calls that return do the work of a real node's threads, in the same order and under the same rules:

| thread | here |
| --- | --- |
| service | `deliver()` of a request; an AppendEntries waits while the log's writer is busy (rule: one disk writer) |
| peer | `deliver()` of an answer |
| a thread that leaves the monitor | `_pump()`: next_message() until there is none; old entries are read from disk |
| log-sync | `_begin_log_write()` takes; `_end_log_write()` writes and syncs, a while later |
| state machine | `_apply()`, a while after its condition was notified |
| commands | `Machine.dispatch_calls()`, as soon as its condition was notified |
| timer | `_wake()` |

A crash may come between any two of these, and inside any call of the disk.
"""

import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from raftlog.exceptions.storage import DiskFull, LogCompacted, LogDamaged, LogTruncated, StorageError, StorageFailed
from raftlog.raft.consensus.events import ConfigurationChanged, Event, RemovedFromCluster
from raftlog.raft.consensus.extension import Cause, Extension
from raftlog.raft.consensus.log import FetchEntries, UnstableEntries
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, InstallSnapshotResponse
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import Storage, open_storage
from raftlog.raft.server.deferred import DeferredCalls, run
from raftlog.raft.server.ports import PeerMessage
from tests.simulation import repairing
from tests.simulation.clock_faults import WallClock, check_log_time
from tests.simulation.disk import Crashed, Killed, SimulatedDisk
from tests.simulation.lease_pages import LeasePages
from tests.simulation.node_clock import NodeClock
from tests.simulation.old_disks import Past
from tests.simulation.pulling import SnapshotChunk, SnapshotRequest, Snapshots
from tests.simulation.safety import Violation
from tests.simulation.simulated_calls import REQUESTS, NodeCalls
from tests.simulation.simulated_state import SimulatedMonitor, SimulatedSender, SimulatedState
lazy from tests.simulation.simulation import Simulation
lazy from tests.simulation.workload import Machine

INFINITY: Final = float("inf")
MAX_MESSAGES: Final = 16  # for one peer in one step
MAX_APPLY_BYTES: Final = 4096
DISK_FULL_RETRY: Final = 0.25  # seconds
DIRECTORY: Final = "/node"


class SimulatedNode(NodeCalls):
    """One server. It is down or up. While it is up, it may be paused, or busy with its disk."""

    # Mutations replace these classes.
    raft_class: type[Raft] = Raft
    state_class: type[SimulatedState] = SimulatedState

    is_temporary = False

    def __init__(self, simulation: Simulation, node_id: str, rng: random.Random) -> None:
        self.simulation = simulation
        self.node_id = node_id
        self.rng = rng
        self.settings = simulation.profile.other_settings.get(node_id, simulation.profile.settings)
        self.disk = SimulatedDisk(rng)
        self.machine: Machine = simulation.workload.machine(self)
        self.clock = NodeClock(rng.uniform(1, 1000), 1.0)
        self.wall_clock, self.past = WallClock(), Past()
        self.leases = LeasePages(self, simulation.rng(f"applications of {node_id}"))
        self.is_up = False
        self.snapshots = Snapshots(self)
        # The last applied entry when the database was lost or set back. 0 if the node has all of it again.
        self.database_lost_at = 0
        self.is_wiped = False  # its disk was emptied, and no operator has added it again since (members.py)
        self.joins = node_id not in simulation.first_members.servers  # a new host that waits to become a member
        self.is_out = False  # the node knows of its removal, and has stopped
        self.incarnation = ""
        # Faults set it when the disk loses or changes what was synced. wipe() and repairing.finish() clear it.
        self.is_damaged = False
        # The disk can be read again, but entries are still missing. repairing.finish() clears it once they are there.
        self.is_repaired = False
        self.lives = 0  # the number of starts and crashes: events of earlier lives are ignored.
        # The process is stopped until the first of these virtual times, and waits for its disk until the second.
        self.paused_until = 0.0
        self.busy_until = 0.0
        # All other nodes. The configuration decides which of them this node talks with.
        self.peers = [other for other in simulation.node_ids if other != node_id]
        self._temporary_learners: set[str] = set()  # as of the last change of its configuration
        self.raft: Raft
        self.state: SimulatedState
        self.storage: Storage
        # The work that waits until the node is free, and whether the event that does it is scheduled.
        self._inbox: deque[Callable[[], None]] = deque()
        self._inbox_scheduled = False
        self._waiting_for_writer: deque[PeerMessage] = deque()  # until the log's writer is idle
        self._queued_requests: dict[str, list[PeerMessage]] = {}  # by peer, until the present sync has ended
        # When its next deadline wakes it. Only the event with the newest number does so.
        self._wake_at = INFINITY
        self._wake_number = 0
        self._apply_scheduled = False  # whether the event that applies entries is scheduled

    # Life

    def start(self) -> None:
        """Start the process on what the disk holds."""
        if not self.machine.when_free(lambda: self.simulation.after(0.0, self._start_again)):
            return
        self.lives += 1
        simulation = self.simulation
        try:
            self._open()
        except Crashed as error:
            self._end(f"at start-up, {error}", power=not isinstance(error, Killed))
            return
        except (StorageFailed, DiskFull) as error:
            self._end(f"storage failed at start-up: {error}")
            return
        except StorageError as error:
            self._refuse_disk(error)
            return
        self.is_up, self.is_out = True, False
        simulation.trace("start", self.node_id, self.raft.log.last_index)
        simulation.safety.check_restart(self.raft, self.machine.last_applied, self.machine.last_applied_term)
        self.act(lambda: run(self._settle()))

    def _start_again(self) -> None:
        if not self.is_up:
            self.start()

    def _open(self) -> None:
        simulation = self.simulation
        profile = simulation.profile
        self.disk.waited = 0.0
        self.storage = open_storage(
            DIRECTORY,
            node_id=self.node_id,
            new_incarnation=self.rng.randbytes(16).hex(),
            segment_bytes=profile.segment_bytes,
            filesystem=self.disk,
        )
        self.incarnation = self.storage.metadata.incarnation
        self.machine.start()
        now = self.local_now()
        log, hard_state = load_raft_log(self.storage.log), self.storage.hard_state.load()
        applied = self.machine.last_applied
        self.raft = self.raft_class(
            node_id=self.node_id,
            incarnation=self.incarnation,
            settings=self.settings,
            log=log,
            hard_state=hard_state,
            rng=random.Random(self.rng.getrandbits(64)),
            now=now,
            first_members=None if self.joins else simulation.first_members,
            new_cluster_id=self.rng.randbytes(16).hex(),
            is_temporary=self.is_temporary,
            last_applied=min(applied, log.last_index) if hard_state.recovery_id else applied,
        )
        self.state = self.state_class(
            self.raft,
            self.storage.log,
            self.storage.hard_state,
            SimulatedMonitor(self.local_now),
            max_waiting_proposals=64,
            on_event=self._on_event,
            wall_clock=lambda: self.wall_clock.microseconds(simulation.now),
        )
        self.state.disk = self.disk
        self.state.proposals.calls = self.machine.new_call_queue()
        self.state.check_log_time = partial(check_log_time, simulation, self.raft)
        self.state.lease.marks_of_transaction = simulation.workload.marks_of_transaction
        self.leases.add(self.state.lease.page)
        self.senders = self.state.peers = {peer: SimulatedSender(self.raft, peer) for peer in self.peers}
        self.machine.on_entry = self._on_entry
        if simulation.has_snapshots:
            self.snapshots.opened()
        self._inbox.clear()
        self._queued_requests.clear()
        self._waiting_for_writer.clear()
        self._inbox_scheduled = self._apply_scheduled = False
        self._wake_at = INFINITY
        self.paused_until = self.busy_until = 0.0

    def crash(self, *, power: bool) -> None:
        """End the process at once. With `power`, the disk loses unsynced data, and the database its last commits."""
        if self.is_up:
            self.simulation.safety.crashed(self.raft)
        self._end("power lost" if power else "killed", power=power)

    def fail(self, *, power: bool) -> None:
        """Like crash(), but does nothing to a node that is down."""
        if self.is_up:
            self.crash(power=power)

    def _end(self, reason: str, *, power: bool = True) -> None:
        self.simulation.trace("down", self.node_id, reason)
        self.is_up = False
        self.lives += 1
        if power:
            self.disk.crash()
            self.machine.lose_power(self.rng)
            self.leases.applications_ended()
            if self.simulation.profile.has_leases:  # the monotonic clock counts from the boot
                self.clock.change(self.simulation.now, jump=self.rng.uniform(1, 10) - self.local_now())
        else:
            self.leases.node_ended()
            self.disk.kill()
            self.machine.kill()
        self.simulation.node_ended(self, power)

    def _refuse_disk(self, error: StorageError) -> None:
        """Storage refuses its files as damaged. If the damage is real, the operator repairs the disk or replaces it."""
        if not self.is_damaged or self.past.forgot is not None:
            raise Violation("a disk that only lost unsynced data is accepted", f"{self.node_id}: {error}") from error
        self.simulation.count("damage found")
        if self.is_up:
            self.crash(power=True)
        else:
            self._end(f"damaged: {error}")
        if not (self.simulation.has_repair and repairing.repair(self)):
            self.wipe()

    def meet(self, peer: str) -> None:
        """Add a new node of the simulation to the peers."""
        self.peers.append(peer)
        if self.is_up:
            self.senders[peer] = SimulatedSender(self.raft, peer)

    def wipe(self) -> None:
        """The machine comes back with an empty disk and its old name (rule: first election)."""
        self.disk = SimulatedDisk(self.rng)
        self.machine = self.simulation.workload.machine(self)
        self.is_wiped, self.is_damaged, self.database_lost_at, self.past = True, False, 0, Past()
        self.incarnation = ""
        self.leases.applications_ended()
        self.simulation.safety.forget(self.node_id)

    def act(self, action: Callable[[], None]) -> None:
        """Do something in this node's process, with all its consequences. A crash may come at any call of the disk."""
        try:
            action()
            self._after()
        except Crashed as error:
            self.crash(power=not isinstance(error, Killed))
        except StorageFailed as error:
            # The process must stop. Its machine may continue.
            self.simulation.trace("storage failed", self.node_id, str(error))
            self.crash(power=self.rng.random() < 0.5)
        except LogDamaged as error:
            self._refuse_disk(error)

    # Time

    def local_now(self) -> float:
        return self.clock.local(self.simulation.now)

    @property
    def is_blocked(self) -> bool:
        return max(self.paused_until, self.busy_until) > self.simulation.now

    @property
    def is_free(self) -> bool:
        """Whether the process would handle a call at once."""
        return not (self.is_blocked or self._inbox)

    def pause(self, seconds: float) -> None:
        self.paused_until = max(self.paused_until, self.simulation.now + seconds)
        self.simulation.trace("pause", self.node_id, round(seconds, 3))
        if self.is_up:
            self._when_free(lambda: self.raft.observe_delay(Cause.PAUSE, seconds, self.local_now()))

    def forget_delays(self) -> None:
        """Continue as if the earlier faults were long ago."""
        self.raft.extension, self.raft.heartbeat_extension = Extension(), Extension()
        for progress in self.raft.progress.values():
            progress.extension = Extension()

    def waits_no_more(self) -> None:
        """The disk is fast again, so it has done by now what the process waited for."""
        self.busy_until = min(self.busy_until, self.simulation.now)
        if self._inbox and self.is_up:
            self._schedule_inbox(again=True)

    def _when_free(self, action: Callable[[], None]) -> None:
        """Do the action now, or as soon as the process runs again and has left the monitor."""
        if self.is_free:
            self.act(action)
        else:
            self._inbox.append(action)
            self._schedule_inbox()

    def _schedule_inbox(self, again: bool = False) -> None:
        """`again`: it was scheduled for later, which does no harm."""
        if again or not self._inbox_scheduled:
            self._inbox_scheduled = True
            free_at = max(self.paused_until, self.busy_until)
            self._later(free_at - self.simulation.now, self._run_inbox)

    def _run_inbox(self) -> None:
        self._inbox_scheduled = False
        while self._inbox and not self.is_blocked and self.is_up:
            self.act(self._inbox.popleft())
        if self._inbox and self.is_up:
            self._schedule_inbox()

    def _later(self, delay: float, action: Callable[[], None]) -> None:
        """Do the action after `delay` seconds, unless the process has ended by then."""
        self.simulation.schedule(max(delay, 0.0), self._in_this_life, (self.lives, action))

    def _in_this_life(self, what: tuple[int, Callable[[], None]]) -> None:
        life, action = what
        if life == self.lives and self.is_up:
            action()

    # Inbound

    def knows(self, peer: str) -> bool:
        """The same as RaftServer.knows()."""
        return self.raft.sends_to(peer) or self.raft.knows(peer, self.local_now())

    def deliver(self, message: PeerMessage | SnapshotRequest | SnapshotChunk) -> None:
        """Receive a frame of a peer."""
        if not self.is_up:
            return
        if isinstance(message, SnapshotRequest | SnapshotChunk):
            self._when_free(lambda: self.snapshots.receive(message))
            return
        if not self.knows(message.sender):
            return
        if isinstance(message, AppendEntries) and message.lease is not None:
            self.leases.last_grant = message
        if self.simulation.now >= self.paused_until:
            if self.simulation.now >= self.busy_until:
                self.state.sync_began_at = INFINITY
            self.state.arrived(message, self.local_now())
        if isinstance(message, REQUESTS) and self.simulation.now < self.busy_until:
            self._queue_request(message)
        else:
            self._when_free(lambda: self._receive(message))

    def _queue_request(self, message: PeerMessage) -> None:
        """As in a service thread, the requests that arrive during one sync share the next."""
        if message.sender not in self._queued_requests:
            self._queued_requests[message.sender] = []
            self._when_free(lambda: self._receive(*self._queued_requests.pop(message.sender)))
        self._queued_requests[message.sender].append(message)

    def _receive(self, *messages: PeerMessage) -> None:
        """Handle one answer, or requests of one peer."""
        state, message = self.state, messages[0]
        self.senders[message.sender].connected = self.simulation.has_write_locks  # a new leader awaits its report
        is_request = isinstance(message, REQUESTS)
        if state.must_wait(messages) or (is_request and state.log_writer_busy and self._waits(message.sender)):
            self._waiting_for_writer.extend(messages)
        elif is_request:
            state.handle_requests(message.sender, messages, self._reply)
        else:
            self.simulation.learner_checks.received(self, message)
            state.handle_answers(message.sender, (message,))

    def _waits(self, sender: str) -> bool:
        return any(message.sender == sender for message in self._waiting_for_writer)

    def _reply(self, message: PeerMessage) -> None:
        if isinstance(message, AppendEntriesResponse | InstallSnapshotResponse):
            self.simulation.safety.sent(message)
        self.simulation.network.send(message, self.disk.waited)

    # After every step: what the notified threads do

    def _settle(self) -> DeferredCalls:
        with self.state.monitor:
            return self.state.process_ready(self.state.monitor.monotonic(), wake=self.peers)

    def _after(self) -> None:
        state = self.state
        repairing.finish(self)
        self.simulation.safety.check_node(self.raft)
        self.simulation.lease_checks.after_step(self)
        self.simulation.learner_checks.after_step(self)
        if self.simulation.profile.has_leases:
            self.leases.keep_reading()
        if self.simulation.has_snapshots:
            self.snapshots.check()
        if state.log_sync_work.notified and not state.log_writer_busy:  # type: ignore[attr-defined]
            self._begin_log_write()
        if state.apply_work.take() and not self._apply_scheduled:  # type: ignore[attr-defined]
            self._apply_scheduled = True
            self._later(self.simulation.profile.apply_delay * self.rng.random(), lambda: self._when_free(self._apply))
        if state.command_work.take():  # type: ignore[attr-defined]
            self.machine.dispatch_calls()
        for sender in self.senders.values():
            if sender.is_due:
                sender.is_due = self._pump(sender.peer)
        if self.disk.waited:
            state.sync_began_at = self.local_now()
            self.busy_until = max(self.busy_until, self.simulation.now + self.disk.waited)
            self.disk.waited = 0.0
        self._set_wake()

    def _pump(self, peer: str) -> bool:
        """Send the messages for `peer`, as Peer does. Returns whether there may be more."""
        raft, send, waited = self.raft, self.simulation.network.send, self.disk.waited
        now = self.local_now()
        for _ in range(MAX_MESSAGES):
            message = raft.next_message(peer, now)
            if isinstance(message, FetchEntries):
                message = self._fetch(message)
                if message is None:
                    return True
            if message is None:
                break
            self.simulation.learner_checks.sent(self, peer, message)
            send(message, waited)
        else:
            return True
        if self.simulation.has_write_locks:
            with_proposal = bool(self.state.proposals.to_forward)
            for request in self.state.coordinator.take_requests(peer, now, with_proposal=with_proposal):
                send(request, waited)
        forward = self.state.proposals.take_forward(peer, now)
        if forward is not None:
            send(forward, waited)
        return bool(self.state.proposals.to_forward) and peer == raft.leader_id

    def _fetch(self, fetch: FetchEntries) -> AppendEntries | None:
        try:
            batch = self.state.log_store.read(fetch.first_index, fetch.last_index, fetch.max_bytes)
        except LogCompacted, LogTruncated:
            return None
        self.simulation.count("fetched from disk")
        return self.raft.fetched(fetch, batch, self.local_now())

    # The log-sync thread

    def _begin_log_write(self) -> None:
        """Take the unsynced entries, and write and sync them a while later. Until then the log has no other writer."""
        state = self.state
        state.log_sync_work.take()  # type: ignore[attr-defined]
        work = state.begin_log_write(self.local_now())
        if work is not None:
            delay = self.simulation.profile.sync_delay * self.rng.random() + self.disk.latency
            delay += self.disk.stalled_for()
            self._later(delay, lambda: self._when_free(lambda: self._end_log_write(work)))

    def _end_log_write(self, work: UnstableEntries) -> None:
        state = self.state
        waited = self.disk.waited
        succeeded = state.write(work)
        self.disk.waited = waited  # this time has already passed, outside the monitor
        self._release_log(work, succeeded=succeeded)

    def _release_log(self, work: UnstableEntries | None, *, succeeded: bool) -> None:
        state = self.state
        with state.monitor:
            state.end_log_write(work, succeeded)
            afterwards = state.process_ready(state.monitor.monotonic())
        if not succeeded:
            state.log_sync_work.take()  # type: ignore[attr-defined]
            self.simulation.count("disk full")
            self._later(DISK_FULL_RETRY, lambda: self._when_free(state.log_sync_work.notify))
        run(afterwards)
        while self._waiting_for_writer and not state.log_writer_busy:
            self._receive(*self._take_waiting())

    def _take_waiting(self) -> list[PeerMessage]:
        """Take the oldest message that has waited for the log's writer, and the requests that share its sync."""
        first = self._waiting_for_writer.popleft()
        taken, others = [first], deque[PeerMessage]()
        for message in self._waiting_for_writer:
            if message.sender == first.sender and isinstance(first, REQUESTS) and isinstance(message, REQUESTS):
                taken.append(message)
            else:
                others.append(message)
        self._waiting_for_writer = others
        return taken

    # The state-machine thread

    def _apply(self) -> None:
        self._apply_scheduled = False
        raft, machine = self.raft, self.machine
        first_index = raft.last_applied + 1
        last_index = min(raft.commit_index, raft.log.stable_index)
        if last_index < first_index or raft.lacks_database or self.snapshots.restoring is not None:
            return
        if not machine.when_free(self._apply_later):
            return
        batch = raft.log.slice(first_index, last_index, MAX_APPLY_BYTES)
        if batch is None:
            batch = self.state.log_store.read(first_index, last_index, MAX_APPLY_BYTES)
        # After a repair of the log, the database may be ahead of it.
        outcomes = []
        if batch.last_index > machine.last_applied:
            outcomes = machine.apply(batch.slice(max(batch.first_index, machine.last_applied + 1), batch.last_index))
        for outcome in outcomes:
            if not outcome.index:
                continue  # a refused repeat: the session has forgotten its sequence number
            self.simulation.safety.answered(self.node_id, outcome)
        self.state.applied(batch.last_index, outcomes)
        if batch.last_index < last_index:
            self.state.apply_work.notify()
        if self.database_lost_at and batch.last_index >= self.database_lost_at:
            self.database_lost_at = 0
        if self.simulation.has_snapshots:
            self._compact()

    def _compact(self) -> None:
        """As in a node, a compaction keeps the log's writer busy, but not the monitor."""
        waited = self.disk.waited
        self.snapshots.compact()
        seconds, self.disk.waited = self.disk.waited - waited, waited
        if seconds:
            self.state.log_writer_busy, self.state.log_write_began_at = True, self.local_now()
            self._later(seconds, lambda: self._when_free(lambda: self._release_log(None, succeeded=True)))

    def _apply_later(self) -> None:
        self._later(0.0, lambda: self._when_free(self._apply))

    def _on_entry(self, index: int, term: int, payload: bytes) -> None:
        self.simulation.safety.entry_applied(self.node_id, index, term, payload)

    def _on_event(self, event: Event) -> None:
        self.simulation.trace("event", self.node_id, event)
        self.simulation.count(type(event).__name__)
        if isinstance(event, RemovedFromCluster):
            self._later(0.0, self._leave)
        elif isinstance(event, ConfigurationChanged):
            self._follow_learners()

    def _follow_learners(self) -> None:
        """As RaftServer._follow_members(). A learner may have been destroyed before this host was added."""
        learners = set(self.raft.configuration.temporary_learners)
        for peer in sorted(self._temporary_learners - learners):
            self.state.forget(peer)
        self._temporary_learners = learners
        if not self.is_temporary:
            for peer in sorted(learners.difference(self.peers)):
                self.meet(peer)

    def _leave(self) -> None:
        """The node was removed, and knows it: its process ends (exit code 3 of `raft run`)."""
        self.is_out = True
        self.crash(power=False)

    # The timers

    def _set_wake(self) -> None:
        deadline = min(self.state.next_deadline(), self.state.raft.election_deadline)
        if deadline == INFINITY:
            return
        at = self.simulation.now + self.clock.delay_until(deadline, self.simulation.now)
        if at < self._wake_at - 1e-9 or self._wake_at < self.simulation.now:
            self._wake_at = at
            self._wake_number += 1
            number = self._wake_number
            self._later(at - self.simulation.now + 1e-7, lambda: self._woken(number))

    def _woken(self, number: int) -> None:
        if number == self._wake_number:
            self._wake_at = INFINITY
            self._when_free(self._wake)

    def _wake(self) -> None:
        state = self.state
        afterwards: DeferredCalls = []
        with state.monitor:
            state.count_arrivals()
            now = state.monitor.monotonic()
            if now >= min(state.next_deadline(), state.raft.election_deadline):
                was_stalled = state.disk_stalled
                afterwards = state.tick(now)
                self.simulation.counters["disks stalled"] += bool(state.disk_stalled and not was_stalled)
        run(afterwards)
