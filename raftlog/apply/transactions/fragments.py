"""Sends a large transaction through the log in fragments, as Galera's streaming replication does (rule: fragments).

The origin divides the steps into *parts*, each of which fits in memory. The rest of the write set is the last part.
FRAGMENT entries carry the parts, in pieces if a single value is large, and each host stores them in the table
`raftlog_fragments`. A small entry then commits them: each host certifies and applies all parts at that index, in one
database transaction, and deletes them. Until then no query can see any of the changes.

The table is replicated state, so a snapshot may be taken, and a leader may change, between any two fragments.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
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
    "CREATE TABLE IF NOT EXISTS raftlog_fragments (stream {bytes} NOT NULL, part integer NOT NULL, start bigint NOT "
    "NULL, log_time bigint NOT NULL, data {bytes} NOT NULL, PRIMARY KEY (stream, part, start))"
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
    """Encode all of a write set that is not in Parts. For most, that is everything."""
    is_divided = isinstance(write_set.steps, Parts)
    return encode_write_set(msgspec.structs.replace(write_set, steps=[]) if is_divided else write_set)


def cut(write_set: WriteSet, rest: bytes, stream: bytes) -> Iterator[WriteSet]:
    """Yield the FRAGMENT entries for a write set, and last the entry that commits them.

    Args:
        rest: The result of encode_rest().
        stream: A unique name.
    """
    parts = write_set.steps if isinstance(write_set.steps, Parts) else Parts(bytes, 0, 0)
    pieces: list[Step] = []
    room, size = FRAGMENT_BYTES, 0
    for number in range(parts.count + 1):
        part, start = parts.read(number) if number < parts.count else rest, 0
        size += len(part)
        while start < len(part):
            pieces.append(Fragment(stream, number, start, data := part[start : start + room]))
            start, room = start + len(data), room - len(data)
            if not room or (number == parts.count and start == len(part)):
                yield WriteSet.of_steps(pieces)
                pieces, room = [], FRAGMENT_BYTES
    fragments = Fragments(stream, parts.count, size)
    group = write_set.group and _without_large_bodies(write_set.group)
    yield msgspec.structs.replace(write_set, steps=[], read_rows=[], altered=[], fragments=fragments, group=group)


def _without_large_bodies(group: CallGroup) -> CallGroup:
    calls = [
        msgspec.structs.replace(call, body=b"", kept_actor=actor_of(call)) if len(call.body) > MAX_SHOWN_BODY else call
        for call in group.calls
    ]
    return CallGroup(group.term, calls)


def discard(stream: bytes) -> WriteSet:
    """Return the entry that deletes the fragments of a transaction that will not be committed."""
    return WriteSet.of_steps([Fragment(stream, 0, 0, b"")])


class FragmentStore:
    """The table `raftlog_fragments`, inside the transaction of an applier's cursor."""

    def __init__(self, cursor: Any, schema_prefix: str, placeholder: str, **options: Any) -> None:
        self._cursor = cursor
        self._table = f"{schema_prefix}raftlog_fragments"
        self._placeholder = placeholder
        self._options = options  # for cursor.execute() when it reads fragments

    def store(self, fragment: Fragment, log_time: int) -> None:
        if not fragment.data:
            self.delete(fragment.stream)
            return
        values = fragment.stream, fragment.part, fragment.start, log_time, fragment.data
        self._execute("INSERT INTO {} VALUES (?, ?, ?, ?, ?)", *values)

    def delete(self, stream: bytes) -> None:
        self._execute("DELETE FROM {} WHERE stream = ?", stream)

    def assemble(self, fragments: Fragments) -> WriteSet:
        """Return the write set, whose steps are read on demand. Raises Refused if fragments are missing."""
        stream = fragments.stream
        [(size,)] = self._execute("SELECT sum(length(data)) FROM {} WHERE stream = ?", stream).fetchall()
        if size != fragments.size:
            raise Refused(ApplyStatus.FRAGMENTS_EXPIRED, "its fragments expired before it was committed")

        def read(part: int) -> bytes:
            sql = "SELECT data FROM {} WHERE stream = ? AND part = ? ORDER BY start"
            return b"".join(data for (data,) in self._execute(sql, stream, part, **self._options).fetchall())

        write_set = decode_write_set(read(fragments.parts))
        if fragments.parts:
            write_set.steps = Parts(read, fragments.parts, size)  # type: ignore[assignment]
        return write_set

    def _execute(self, sql: str, *parameters: object, **options: Any) -> Any:
        return self._cursor.execute(sql.replace("?", self._placeholder).format(self._table), parameters, **options)
