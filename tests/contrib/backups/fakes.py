"""Stand-ins for the parts of a node that scheduled backups use, and files for a storage."""

import io
from datetime import UTC, datetime

from raftlog.contrib.backups.archive import Piece, save_piece
from raftlog.contrib.backups.histories import history_to_restore
from raftlog.contrib.backups.names import StoredSnapshot, new_id
from raftlog.contrib.backups.schedule import BackupSchedule
from raftlog.operations.inspection.committed_log import CommittedLog, LogPosition
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.server.monitor import Monitor
from tests.raft.log.memory import MemoryLog

CLUSTER_ID = "c" * 32
SECOND = 1_000_000
KEY = b"k" * 32


def position(index, delay=0):
    """An entry's log time is `index` seconds. A copy of the cluster writes it `delay` microseconds later."""
    return LogPosition(index, 1 if index else 0, index * SECOND + delay)


def batch(first_index, last_index, delay=0):
    runs = [Run(1, 1, position(index, delay).log_time) for index in range(first_index, last_index + 1)]
    return EntryBatch(first_index, runs, [bytes([COMMAND]) + b"x" * 40] * len(runs))


def store_piece(store, first_index, last_index, delay=0):
    piece = Piece(store.cluster_id, position(first_index - 1), [batch(first_index, last_index, delay)])
    return save_piece(store, piece, KEY)


def store_backup(store, index, delay=0, *, made_at=None, is_complete=True):
    stored = StoredSnapshot(position(index, delay), made_at or datetime.fromtimestamp(index, UTC), new_id())
    if is_complete:
        store.save(stored, io.BytesIO(b"rows"))
    else:
        store.storage.save(store.path_of(stored), io.BytesIO(b"ro"))
    return stored


def overwrite(store, file, content):
    store.storage.delete(store.path_of(file))
    store.storage.save(store.path_of(file), io.BytesIO(content))


def history_of(store):
    return history_to_restore(store, store.listing())


def ranges(pieces):
    return [(piece.previous.index + 1, piece.last.index) for piece in pieces]


class FakeNode:
    """The attributes of RaftServer, ConsensusState and Raft that CommittedLog reads, and a schedule that uses them."""

    def __init__(self, settings, last_index=5, *, base_index=0, cluster_id=CLUSTER_ID, describe=None):
        self.state = self.raft = self
        self.monitor, self.stopping = Monitor(), False
        self.node_id, self.incarnation, self.role = "a", "1" * 32, Role.LEADER
        self.configuration = Configuration(cluster_id, {"a": Server("ws://a", self.incarnation)}, ("a",))
        self.has_majority = True
        self.log_store = MemoryLog()
        if base_index:
            self.log_store.reset_to(LogBase(*position(base_index), 1, self.configuration))
        self.commit(last_index)
        self.committed_log = CommittedLog(self)
        self.no_ops = []
        self.committed_log.append_no_op = lambda: self.no_ops.append(self.commit_index + 1)
        self.schedule = BackupSchedule(settings, self.committed_log, describe, lambda name, error: None)

    def commit(self, last_index, delay=0):
        self.commit_batch(batch(self.log_store.last_index + 1, last_index, delay))

    def commit_batch(self, entries):
        self.log_store.append(entries)
        self.log_store.sync()
        self.log, self.commit_index = load_raft_log(self.log_store), entries.last_index

    def read(self, timeout, done):
        done(self.commit_index if self.has_majority else 0, "")

    def stop(self, timeout=60):
        self.stopping = True
        self.schedule.ask_to_stop()
        self.schedule.join(timeout)
