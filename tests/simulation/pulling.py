"""Snapshots in a simulated cluster: how a node makes one, pulls one over the wire, installs it, and compacts its log.

The steps are those of a real node (rule: installed snapshots). Their order keeps a node whole wherever it crashes:

1. The node asks for chunks, and writes each of them into a file.
2. It syncs the file and renames it. Now the snapshot is complete.
3. The log continues after the snapshot, durably.
4. The database becomes the snapshot, and the file is removed.

After a crash the node continues with a complete file if its database still needs it. Else it begins again.
"""

import errno
from dataclasses import dataclass
from typing import Any, Final
from zlib import crc32

import msgspec

from raftlog.exceptions.storage import DiskFull, StorageFailed
from raftlog.raft.consensus.log_base import LogBase, Transfer
from raftlog.raft.consensus.messages import Message
from raftlog.raft.consensus.state import Role
from raftlog.raft.server.deferred import run
from raftlog.raft.server.snapshots import limit_on_slow_disk
lazy from tests.simulation.simulated_node import SimulatedNode

DIRECTORY: Final = "/incoming"
PART: Final = f"{DIRECTORY}/image.part"
SNAPSHOT: Final = f"{DIRECTORY}/image"
MAX_UNANSWERED: Final = 4
CHECKSUM_BYTES: Final = 4


class SnapshotRequest(Message, frozen=True, tag="snapshot request"):
    """Asks for a part of a snapshot. With `snapshot_id` 0, the peer makes one that holds at least `minimum_index`."""

    snapshot_id: int
    minimum_index: int
    offset: int


class SnapshotChunk(Message, frozen=True, tag="snapshot chunk"):
    """A part of a snapshot. `total` is 0 if the peer has no such snapshot."""

    snapshot_id: int
    offset: int
    total: int
    data: bytes


@dataclass(slots=True)
class Pull:
    """One snapshot that this node is pulling."""

    peer: str
    minimum_index: int
    snapshot_id: int = 0
    offset: int = 0
    unanswered: int = 0
    asked: int = 0  # how often: an older answer timer is void


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[LogBase, Any]).decode


def encode_snapshot(base: LogBase, content: Any) -> bytes:
    body = _encode((base, content))
    return crc32(body).to_bytes(CHECKSUM_BYTES, "big") + body


def decode_snapshot(snapshot: bytes) -> tuple[LogBase, Any] | None:
    """The log's base and the content, or None if the snapshot is damaged."""
    body = snapshot[CHECKSUM_BYTES:]
    return _decode(body) if crc32(body).to_bytes(CHECKSUM_BYTES, "big") == snapshot[:CHECKSUM_BYTES] else None


class Snapshots:
    """The snapshots of one node. Files outlive its processes. opened() resets the other state for a new process."""

    def __init__(self, node: SimulatedNode) -> None:
        self.node = node
        self.machine: Any = None  # a KeyValueMachine
        self._made: dict[int, bytes] = {}  # the snapshots that this node has made for its peers, by id
        self._pull: Pull | None = None  # None while it pulls none
        # The complete snapshot that the database will become.
        self.restoring: LogBase | None = None
        self._content: Any = None  # the contents of that snapshot
        self._is_installing = False  # while the database becomes the snapshot, until its file is removed
        self._wait_until = 0.0  # the virtual time before which no new pull begins, after one that failed

    def opened(self) -> None:
        """Begin a new process, whose raft exists."""
        self.machine = self.node.machine
        self._made.clear()
        self._pull = self.restoring = self._content = None
        self._is_installing = False
        self._wait_until = 0.0
        disk = self.node.disk
        disk.make_directory(DIRECTORY)
        if not disk.exists(SNAPSHOT):
            return
        file = disk.open(SNAPSHOT)
        found = decode_snapshot(file.pread(file.size(), 0))
        raft = self.node.raft
        if found is not None and raft.lacks_database and found[0].index >= raft.log.base.index:
            self.node.simulation.count("snapshots resumed")
            self.node._later(0.0, lambda: self.node._when_free(self._restore_file))
        else:
            disk.remove(SNAPSHOT)

    # The node that has the snapshot

    def receive(self, message: SnapshotRequest | SnapshotChunk) -> None:
        if isinstance(message, SnapshotRequest):
            self._answer(message)
        else:
            self._receive_chunk(message)

    def _answer(self, message: SnapshotRequest) -> None:
        node = self.node
        snapshot_id, snapshot = message.snapshot_id, self._made.get(message.snapshot_id, b"")
        if not snapshot_id and not self.restoring and node.raft.last_applied >= message.minimum_index:
            snapshot_id, snapshot = node.rng.getrandbits(40) + 1, self.make()
            if snapshot:
                self._made[snapshot_id] = snapshot
        size = node.simulation.profile.chunk_bytes
        data = snapshot[message.offset : message.offset + size]
        node.simulation.network.send(
            SnapshotChunk(0, node.node_id, message.sender, snapshot_id, message.offset, len(snapshot), data)
        )

    def make(self) -> bytes:
        """A snapshot of the database, with the base of the log after it. b"" if this node cannot make one."""
        raft = self.node.raft
        if raft.lacks_database or self.machine.last_applied > raft.last_applied:
            return b""  # behind the log, or ahead of a log that is being repaired
        self.node.simulation.count("snapshots made")
        index = self.describe_index()
        return encode_snapshot(raft.base_at(index), self.machine.content())

    def describe_index(self) -> int:
        """The index of the snapshot's last entry, which the database stores beside the data."""
        return int(self.machine.last_applied)

    # The node that needs it

    def check(self) -> None:
        """Called after every step. Begins to pull a snapshot if the node needs one, or continues with it."""
        node = self.node
        if self.restoring is not None:
            if not self._is_installing and node.raft.log.stable_index >= self.restoring.index:
                self._is_installing = True
                delay = node.simulation.profile.apply_delay * node.rng.random()
                node._later(delay, lambda: node._when_free(self._install))
            return
        wanted = node.raft.wanted_snapshot
        if wanted is None:
            self._pull = None
            return
        pull = self._pull
        if pull is not None and pull.minimum_index >= wanted.resumable_index:
            return
        now = node.simulation.now
        if pull is None and now < self._wait_until:
            return
        peer = wanted.peer
        if not peer or peer == node.node_id or node.rng.random() < 0.3:
            servers = [each for each in node.raft.configuration.servers if each != node.node_id]
            peer = node.rng.choice(sorted(servers) or node.peers)
        self._pull = Pull(peer, wanted.minimum_index)
        self._ask()

    def _ask(self) -> None:
        pull, node = self._pull, self.node
        assert pull is not None
        pull.asked += 1
        asked = pull.asked
        node.simulation.network.send(
            SnapshotRequest(0, node.node_id, pull.peer, pull.snapshot_id, pull.minimum_index, pull.offset)
        )
        node._later(0.25, lambda: node._when_free(lambda: self._unanswered(pull, asked)))

    def _unanswered(self, pull: Pull, asked: int) -> None:
        if pull is not self._pull or asked != pull.asked:
            return
        pull.unanswered += 1
        if pull.unanswered >= MAX_UNANSWERED:
            self._give_up()
        else:
            self._ask()

    def _give_up(self) -> None:
        """Begin again a little later, perhaps with another peer."""
        self._pull = None
        self._wait_until = self.node.simulation.now + 0.2
        self.node._later(0.21, lambda: self.node._when_free(self.check))

    def _receive_chunk(self, chunk: SnapshotChunk) -> None:
        pull = self._pull
        if pull is None or chunk.sender != pull.peer or pull.snapshot_id not in (0, chunk.snapshot_id):
            return
        if chunk.offset != pull.offset or self.restoring is not None:
            return
        if not chunk.total:
            self._give_up()
            return
        pull.snapshot_id, pull.unanswered = chunk.snapshot_id, 0
        try:
            is_whole = self._write(chunk)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise StorageFailed(f"{PART}: {error}") from error
            self.node.simulation.count("snapshots without room")
            self._give_up()
            return
        pull.offset += len(chunk.data)
        self.node.raft.transfer = Transfer(pull.minimum_index, pull.offset, chunk.total)
        if is_whole:
            self._pull = None
            self._restore_file()
        else:
            self._ask()

    def _write(self, chunk: SnapshotChunk) -> bool:
        """Returns whether the snapshot is whole now, and durable."""
        disk = self.node.disk
        if not chunk.offset:
            if disk.exists(PART):
                disk.remove(PART)
            disk.create(PART, chunk.total)
        file = disk.open(PART, writable=True)
        file.pwrite(chunk.data, chunk.offset)
        if chunk.offset + len(chunk.data) < chunk.total:
            return False
        file.sync()
        disk.rename(PART, SNAPSHOT)
        disk.sync_directory(DIRECTORY)
        return True

    def _restore_file(self) -> None:
        node = self.node
        file = node.disk.open(SNAPSHOT)
        found = decode_snapshot(file.pread(file.size(), 0))
        raft = node.raft
        if found is None:
            raise AssertionError(f"{node.node_id}: the snapshot that it wrote is not what it was sent")
        base, content = found
        if raft.role is Role.LEADER or base.index < raft.log.base.index or base.index <= raft.last_applied:
            node.disk.remove(SNAPSHOT)  # the node has applied more by entries
            return
        state = node.state
        with state.monitor:
            now = state.monitor.monotonic()
            kept = raft.restore_snapshot(base, now)
            self.restoring, self._content = base, content
            afterwards = state.process_ready(now, wake=state.peers)
        node.simulation.trace("restore", node.node_id, base.index, "log kept" if kept else "log reset")
        run(afterwards)

    def _install(self) -> None:
        """Replace the database by the snapshot, and remove the snapshot's file."""
        base, node = self.restoring, self.node
        assert base is not None
        if self.machine.last_applied < base.index:
            self.machine.install(self._content, base.index, base.term)
        node.simulation.safety.installed(node.node_id, base)
        node.simulation.count("snapshots installed")
        node.simulation.trace("install", node.node_id, base.index)
        node.state.applied(base.index, [])
        node._later(node.rng.random() * 0.02, lambda: node._when_free(self._remove))

    def _remove(self) -> None:
        self.node.disk.remove(SNAPSHOT)
        self.restoring = self._content = None
        self._is_installing = False
        self.node.state.apply_work.notify()

    # Compaction

    def compact(self) -> None:
        """Compact a log with many entries. The last ones stay for followers that are a little behind."""
        node, profile = self.node, self.node.simulation.profile
        raft, state = node.raft, node.state
        if self.restoring is not None or state.log_writer_busy:
            return
        if raft.last_applied - raft.log.base.index < profile.compact_after + profile.kept_tail:
            return
        index = min(raft.compaction_floor(node.local_now()) - profile.kept_tail, self.durable_index())
        if index <= raft.log.base.index:
            return
        index = limit_on_slow_disk(state, index)
        base = raft.base_at(index)
        node.simulation.trace("compact", node.node_id, index)
        node.simulation.safety.compacting(node.node_id, base.index, self.machine.durable_index)
        node.simulation.count("compactions")
        try:
            raft.log.compact_to(base)
            state.log_store.compact_to(base)
        except DiskFull:
            node.simulation.count("compactions without room")

    def durable_index(self) -> int:
        """Make the database durable. Returns its last entry."""
        return int(self.machine.make_durable())
