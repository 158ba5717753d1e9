"""The base of a compacted log, and the snapshot for a server that needs the compacted entries (paper §7)."""

from typing import NamedTuple

import msgspec

from raftlog.raft.consensus.configuration import Configuration


class LogBase(msgspec.Struct, array_like=True, frozen=True):
    """The last entry before the ones that a log holds. All fields are zero while the log begins at index 1.

    `index` and `term` are the last included index and term of §7. The other fields preserve what compaction would
    otherwise lose: the configuration in force, and the log time, which must not decrease.
    """

    index: int = 0
    term: int = 0
    log_time: int = 0  # of that entry or of a later one, in microseconds since the epoch
    configuration_index: int = 0  # of the newest CONFIGURATION entry up to `index`, inclusive
    configuration: Configuration = Configuration()
    # A term in which the entry was known to be committed, or 0. A server may take the base over from another server.
    # Then the receiver must not follow a leader of an older term, whose log may lack the entry.
    committed_in: int = 0


NO_BASE = LogBase()


class SnapshotWanted(NamedTuple):
    """This server needs a snapshot of the database: pull one, then call restore_snapshot() and applied_to().

    peer: the server that offered the snapshot, or the leader. This is "" if neither is known: any server will do.
    minimum_index: a new snapshot must hold the entries up to here, because the leader keeps its log from there on.
    resumable_index: a snapshot that this server has already begun to pull is still useful if it reaches this entry.
    """

    peer: str
    minimum_index: int
    resumable_index: int


class Transfer(NamedTuple):
    """How much of a snapshot a follower has pulled, for its leader. All fields are zero while it pulls none."""

    snapshot_index: int = 0
    received_bytes: int = 0
    total_bytes: int = 0  # 0: not known yet
    # Whether a step is running that has no bytes to count, such as a sync or an integrity check. Such a step counts as
    # progress.
    is_busy: bool = False


NO_TRANSFER = Transfer()
