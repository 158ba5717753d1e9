"""Sends a large transaction through the log in fragments, as Galera's streaming replication does (rule: fragments).

The origin divides the steps into *parts*, each of which fits in memory. The rest of the write set is the last part.
FRAGMENT entries carry the parts, in pieces if a single value is large, and each host stores them in the table
`raftlog_fragments`. A small entry then commits them: each host certifies and applies all parts at that index, in one
database transaction, and deletes them. Until then no query can see any of the changes.

The table is replicated state, so a snapshot may be taken, and a leader may change, between any two fragments.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from raftlog.apply.transactions.results import ApplyStatus, Refused
from raftlog.apply.transactions.write_set import (
    CallGroup,
    Fragment,
    Fragments,
    Step,
    WriteSet,
    actor_of,
    decode_write_set,
    encode_write_set,
    has_new_step,
)
from raftlog.apply.undecodable import DECODE_ERRORS, undecodable

FRAGMENT_BYTES: Final = 2 << 20  # the most that one entry carries
MAX_SHOWN_BODY: Final = 16 << 10  # bytes of a call's arguments that are repeated in the entry that commits fragments
# Microseconds of log time after its last fragment, until a transaction that was never committed is deleted.
FRAGMENT_TTL: Final = 3600 * 1_000_000

FRAGMENT_TABLE: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_fragments ("
    "stream {bytes} NOT NULL, "
    "part integer NOT NULL, "
    "start bigint NOT NULL, "
    "log_time bigint NOT NULL, "
    "data {bytes} NOT NULL, "
    "PRIMARY KEY (stream, part, start))"
)
EXPIRE: Final = (
    "DELETE FROM raftlog_fragments WHERE stream IN "
    "(SELECT stream FROM raftlog_fragments GROUP BY stream HAVING max(log_time) < %s)"
)

encode_part: Final = msgspec.msgpack.Encoder().encode
_decode_part = msgspec.msgpack.Decoder(list[Step]).decode


class Parts:
    """The steps of a large write set, of which one part at a time is in memory. It can be iterated repeatedly."""

    def __init__(self, read: Callable[[int], bytes], count: int, size: int) -> None:
        self.read = read
        self.count = count
        self.size = size  # bytes

    def __iter__(self) -> Iterator[Step]:
        for number in range(self.count):
            try:
                steps = _decode_part(self.read(number))
            except DECODE_ERRORS as error:
                is_newer = has_new_step(self.read(number))
                raise undecodable(f"part {number} of a transaction", error, may_be_newer=is_newer) from error
            yield from steps


def encode_rest(write_set: WriteSet) -> bytes:
    """Encode all of a write set that is not in Parts. For most write sets, that is everything."""
    if isinstance(write_set.steps, Parts):
        write_set = msgspec.structs.replace(write_set, steps=[])
    return encode_write_set(write_set)


def cut(write_set: WriteSet, rest: bytes, stream: bytes) -> Iterator[WriteSet]:
    """Yield the FRAGMENT entries for a write set, and last the entry that commits them.

    Args:
        rest: The result of encode_rest().
        stream: A unique name.
    """
    size = 0
    for pieces in _pieces_by_entry(_encoded_parts(write_set, rest), stream):
        size += sum(len(piece.data) for piece in pieces)
        yield WriteSet.of_steps(list(pieces))
    part_count = write_set.steps.count if isinstance(write_set.steps, Parts) else 0
    yield _committing_entry(write_set, Fragments(stream, part_count, size))


def _encoded_parts(write_set: WriteSet, rest: bytes) -> Iterator[bytes]:
    if isinstance(write_set.steps, Parts):
        for number in range(write_set.steps.count):
            yield write_set.steps.read(number)
    yield rest


def _pieces_by_entry(parts: Iterable[bytes], stream: bytes) -> Iterator[list[Fragment]]:
    """Fill each entry with FRAGMENT_BYTES. A part may span several entries, and an entry may hold several parts."""
    pieces: list[Fragment] = []
    free_bytes = FRAGMENT_BYTES
    for number, part in enumerate(parts):
        start = 0
        while start < len(part):
            data = part[start : start + free_bytes]
            pieces.append(Fragment(stream, number, start, data))
            start += len(data)
            free_bytes -= len(data)
            if free_bytes == 0:
                yield pieces
                pieces = []
                free_bytes = FRAGMENT_BYTES
    if pieces:
        yield pieces


def _committing_entry(write_set: WriteSet, fragments: Fragments) -> WriteSet:
    """Return the write set without the fields that can be large, and with a reference to its fragments instead."""
    group = None if write_set.group is None else _without_large_bodies(write_set.group)
    return msgspec.structs.replace(
        write_set, steps=[], read_rows=[], altered=[], column_names=[], fragments=fragments, group=group
    )


def _without_large_bodies(group: CallGroup) -> CallGroup:
    calls = []
    for call in group.calls:
        if len(call.body) > MAX_SHOWN_BODY:
            calls.append(msgspec.structs.replace(call, body=b"", kept_actor=actor_of(call)))
        else:
            calls.append(call)
    return CallGroup(group.term, calls)


def discard(stream: bytes) -> WriteSet:
    """Return the entry that deletes the fragments of a transaction that will not be committed."""
    return WriteSet.of_steps([Fragment(stream, 0, 0, b"")])


class FragmentStore:
    """The table `raftlog_fragments`, inside the transaction of an applier's cursor."""

    def __init__(self, cursor: Any, schema_prefix: str, placeholder: str, **read_options: Any) -> None:
        # `read_options` are passed to cursor.execute() when it reads the data of fragments.
        self._cursor = cursor
        self._table = f"{schema_prefix}raftlog_fragments"
        self._placeholder = placeholder
        self._read_options = read_options

    def store(self, fragment: Fragment, log_time: int) -> None:
        if not fragment.data:  # see discard()
            self.delete(fragment.stream)
            return
        row = (fragment.stream, fragment.part, fragment.start, log_time, fragment.data)
        self._execute("INSERT INTO {table} VALUES (?, ?, ?, ?, ?)", row)

    def delete(self, stream: bytes) -> None:
        self._execute("DELETE FROM {table} WHERE stream = ?", (stream,))

    def assemble(self, fragments: Fragments) -> WriteSet:
        """Return the write set, whose steps are read on demand. Raises Refused if fragments are missing."""
        if self._stored_size(fragments.stream) != fragments.size:
            raise Refused(ApplyStatus.FRAGMENTS_EXPIRED, "its fragments expired before it was committed")
        read_part = partial(self._read_part, fragments.stream)
        # The parts with steps are numbered from 0, and the rest of the write set follows them.
        write_set = decode_write_set(read_part(fragments.parts))
        if fragments.parts:
            write_set.steps = Parts(read_part, fragments.parts, fragments.size)  # type: ignore[assignment]
        return write_set

    def _stored_size(self, stream: bytes) -> int | None:
        """Return the total bytes of a stream's fragments, or None if there are no fragments."""
        [(size,)] = self._execute("SELECT sum(length(data)) FROM {table} WHERE stream = ?", (stream,)).fetchall()
        return None if size is None else int(size)

    def _read_part(self, stream: bytes, part: int) -> bytes:
        sql = "SELECT data FROM {table} WHERE stream = ? AND part = ? ORDER BY start"
        rows = self._execute(sql, (stream, part), **self._read_options).fetchall()
        return b"".join(data for (data,) in rows)

    def _execute(self, template: str, parameters: tuple[object, ...], **options: Any) -> Any:
        sql = template.replace("?", self._placeholder).format(table=self._table)
        return self._cursor.execute(sql, parameters, **options)
