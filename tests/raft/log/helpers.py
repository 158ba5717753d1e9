"""Batches and directories for the tests of storage."""

from raftlog.raft.consensus.configuration import Configuration, encode_configuration
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log.storage import Storage, open_storage
from tests.simulation.crash_disk import CrashDisk

INCARNATION = "ab" * 16


def batch(first_index: int, count: int, *, size: int = 20, term: int = 1, log_time: int = 1000) -> EntryBatch:
    """`count` entries whose payloads name their index."""
    payloads = [
        bytes([COMMAND]) + f"{index}:".encode().ljust(size, b"x") for index in range(first_index, first_index + count)
    ]
    return EntryBatch(first_index, [Run(count=count, term=term, log_time=log_time)] if count else [], payloads)


def configuration_batch(index: int, cluster_id: str, *, term: int = 1) -> EntryBatch:
    return EntryBatch(
        index, [Run(count=1, term=term, log_time=1000)], [encode_configuration(Configuration(cluster_id))]
    )


def base_at(log, index: int) -> LogBase:
    """The base that describes the entry at `index`, read from the log."""
    run = log.read(index, index, 1).runs[0]
    return LogBase(index=index, term=run.term, log_time=run.log_time)


def compact(log, index: int) -> int:
    """Compact to the last index up to `index` that frees disk space. Returns the new first_index."""
    point = log.compactable_to(index)
    if point > log.base.index:
        log.compact_to(base_at(log, point))
    return log.first_index


def opened(directory: object, **options: object) -> Storage:
    """The storage of node n1, with segments of 8 KiB."""
    options = {"node_id": "n1", "new_incarnation": INCARNATION, "segment_bytes": 8192, **options}
    return open_storage(str(directory), **options)


def powered_off(disk: CrashDisk, *, written: bool = False) -> CrashDisk:
    """The disk after a power failure, without the changes that were not synced. With `written`, it has them all."""
    return disk.after_crash((written,) * disk.pending_count())


def all_entries(log) -> list[tuple[int, int, bytes]]:
    """(term, log time, payload) of each entry held."""
    entries = []
    index = log.first_index
    while index <= log.last_index:
        found = log.read(index, log.last_index, 5000)
        stamps = [(run.term, run.log_time) for run in found.runs for _ in range(run.count)]
        entries += [(*stamp, payload) for stamp, payload in zip(stamps, found.payloads, strict=True)]
        index += len(found)
    if entries:
        assert log.read(log.first_index, log.last_index, 1 << 30).payloads == [payload for _, _, payload in entries]
    return entries
