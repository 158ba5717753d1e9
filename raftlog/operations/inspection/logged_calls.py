"""Reads the calls of the entries that this host has applied and not rejected, for history()."""

import contextlib
import datetime
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from raftlog.apply.batch import entries
from raftlog.apply.metadata.positions import Positions
from raftlog.apply.metadata.rejections import Rejections
from raftlog.apply.transactions.write_set import CallRecord, Fragment, Fragments, decode_outline, decode_write_set
from raftlog.conf import Settings
from raftlog.exceptions import HistoryUnavailable, PermanentError
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.storage import RecoveryError, StorageError
from raftlog.exceptions.transport import RequestFailed, TransportError
from raftlog.operations.ask import is_listening
from raftlog.operations.inspection.kept_entries import KeptEntries
from raftlog.operations.inspection.read_log import DirectorySource, LogSource, NodeSource
from raftlog.operations.membership.members import Cluster
from raftlog.raft.consensus.entries import FIRST_WRITE, FRAGMENT, HEADER_BYTES, WRITE_SET_KINDS
from raftlog.snapshots.signing import WrongSignature

FRAGMENT_WINDOW: Final = 8  # entries that are read at a time, backwards, to find a transaction's last fragments

type Start = int | datetime.datetime | None  # the first index, the earliest time, or the oldest entry that is kept
type IsWanted = Callable[[CallRecord], bool]

_directory_finders: Final[list[Callable[[], Path]]] = []  # see log_directory_replaced()


@contextlib.contextmanager
def log_directory_replaced(find: Callable[[], Path]) -> Iterator[None]:
    """Make history() read the log in the directory that `find` returns, during the block.

    This is for an in-process test cluster, where the data directory depends on the host of the calling thread.
    """
    _directory_finders.append(find)
    try:
        yield
    finally:
        _directory_finders.remove(find)


def _open_log(settings: Settings, cluster_id: str) -> LogSource:
    if _directory_finders:
        return DirectorySource(_directory_finders[-1]())
    if settings.is_temporary:
        return _open_leaders_log(settings, cluster_id)
    return NodeSource(settings) if is_listening(settings) else DirectorySource(settings.data_dir)


def _open_leaders_log(settings: Settings, cluster_id: str) -> LogSource:
    """Open the leader's log, on behalf of a temporary learner.

    Raises HistoryUnavailable if the leader is of another cluster.

    A temporary learner starts from a snapshot, so its own log has nothing from before its start.
    """
    leader = Cluster(settings).status
    if leader.cluster_id != cluster_id:
        raise HistoryUnavailable(
            f"this host's database is from cluster {cluster_id}, but {leader.node_id} leads cluster "
            f"{leader.cluster_id}. Replace this temporary learner"
        )
    return NodeSource(settings, leader.address)


@contextlib.contextmanager
def _as_public_errors() -> Iterator[None]:
    """Turn the internal errors of reading the log into PermanentError.

    They do not become HistoryUnavailable, after which a caller may skip entries that in fact still exist.
    """
    try:
        yield
    except (RecoveryError, InvalidEntry, RequestFailed, StorageError, TransportError, WrongSignature) as error:
        raise PermanentError(f"the history cannot be read: {error}") from error


def logged_calls(
    settings: Settings,
    rejections: Rejections,
    former_clusters: dict[str, int],
    positions: Positions,
    start: Start,
    is_wanted: IsWanted,
) -> Iterator[tuple[tuple[int, int], int, CallRecord] | None]:
    """Yield None once the start has been found, and then the position, log time and record of each call.

    A large call has its arguments only if it `is_wanted`. Raises the errors of history().
    """
    last = rejections.applied_index
    with _as_public_errors(), contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(_open_log(settings, rejections.cluster_id)))
        archives = former_clusters | {rejections.cluster_id: sys.maxsize}
        kept = KeptEntries(settings, source, archives, last, rejections.applied_term)
        stack.callback(kept.close)
        first = _first_index(kept, start)
        next(kept.batches(first, min(first, last)), None)
        yield None
        for batch in kept.batches(first, last):
            for entry in entries(batch):
                if entry.payload[0] in WRITE_SET_KINDS and entry.index not in rejections.reasons:
                    position = positions.of_index(entry.index)
                    for number, call in enumerate(_calls_of(kept, entry.index, position, entry.payload, is_wanted)):
                        yield (position, number), entry.log_time, call


def _first_index(kept: KeptEntries, start: Start) -> int:
    if start is None:
        return kept.first_index()
    return kept.index_at(start) if isinstance(start, datetime.datetime) else max(start, FIRST_WRITE)


def _calls_of(kept: KeptEntries, index: int, position: int, payload: bytes, is_wanted: IsWanted) -> list[CallRecord]:
    outline = decode_outline(payload)
    if outline is None:
        raise InvalidEntry(f"entry {index} cannot be decoded: install the version of raftlog that the nodes run")
    if outline.group is None:
        return []
    calls = outline.group.calls
    if outline.fragments is not None and any(not call.body and is_wanted(call) for call in calls):
        return _calls_in_fragments(kept, index, position, outline.fragments)
    return calls


def _calls_in_fragments(kept: KeptEntries, index: int, position: int, fragments: Fragments) -> list[CallRecord]:
    """Return the calls with their large arguments, which only the last part of their transaction has."""
    pieces: dict[int, bytes] = {}
    oldest = kept.first_index()
    for last in range(index - 1, oldest - 1, -FRAGMENT_WINDOW):
        for batch in kept.batches(max(last - FRAGMENT_WINDOW + 1, oldest), last):
            for step in _fragments_in(batch.payloads):
                if (step.stream, step.part) == (fragments.stream, fragments.parts):
                    pieces[step.start] = step.data
        # A late copy of a piece may follow later pieces, so only decoding shows that none is missing.
        if 0 in pieces and (calls := _decode_pieces(pieces)) is not None:
            return calls
    raise HistoryUnavailable(
        f"the fragments of entry {index} are no longer kept. Start after it, with since={position}"
    )


def _fragments_in(payloads: list[bytes]) -> Iterator[Fragment]:
    for payload in payloads:
        if payload[0] == FRAGMENT:
            with contextlib.suppress(InvalidEntry):
                yield from (step for step in decode_write_set(payload[HEADER_BYTES:]).steps if type(step) is Fragment)


def _decode_pieces(pieces: dict[int, bytes]) -> list[CallRecord] | None:
    data = bytearray()
    while pieces.get(len(data)):
        data += pieces[len(data)]
    try:
        group = decode_write_set(bytes(data)).group
    except InvalidEntry:
        return None
    return group.calls if group is not None else None
