"""Entries of the replicated log, each encoded as bytes (paper §5.3; rule: applied once).

An entry is a *payload* at an index, with a term and a *log time*. The proposer encodes the payload once, and the leader
adds the term and log time. Entries are stored and sent as an `EntryBatch`: a list of payloads plus a few *runs* that
give their terms and log times. There is no object per entry, which keeps the commit path fast (see the pipelined
benchmark).

The first byte of a payload is its kind. For the kinds that clients propose, a 32-byte header follows:

    session             16 bytes
    sequence            8 bytes, big-endian
    acknowledged_below  8 bytes, big-endian: the client has the results of all lower sequences of this session

The rest is the body, which only the state machine interprets. `payload[KEY]` is the pair (session, sequence), which the
state machine uses to detect duplicates and a waiting caller uses to find its result.

InvalidEntry suggests no remedy, because only the code that catches the error knows whether the bytes came from a peer
or a disk.
"""

import struct
from typing import Final, NamedTuple

import msgspec

from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry

# Entry 1 is a cluster's first configuration. The log of an adopted database begins after that entry.
FIRST_WRITE: Final = 2

NO_OP: Final = 0
CONFIGURATION: Final = 1
OPEN_SESSION: Final = 2
# A call of a command. The leader passes it to its worker instead of appending it (raft/server/commands/call_queue.py).
COMMAND: Final = 3
TRANSACTION: Final = 4
SCHEMA: Final = 5
# A table's checksum. The entry changes no rows.
CHECKSUM: Final = 6
# The only kind of entry whose log time may be earlier than its predecessor's (log_time.py).
TIME_SET_BACK: Final = 7
# Some bytes of a large transaction, which a later entry commits. A fragment changes no rows.
FRAGMENT: Final = 8
# Raises the cluster's feature version (apply/features.py). Only a leader makes this entry.
FEATURE_VERSION: Final = 9
# Opaque bytes for a state machine other than the database, as in tests and benchmarks of the log. A node with a
# database refuses them.
PLAIN: Final = 10

# Kinds that go to a database as a write set.
WRITE_SET_KINDS: Final = frozenset({TRANSACTION, SCHEMA, CHECKSUM, FRAGMENT})
CLIENT_KINDS: Final = WRITE_SET_KINDS | {OPEN_SESSION, COMMAND, PLAIN}
KINDS: Final = CLIENT_KINDS | {NO_OP, CONFIGURATION, TIME_SET_BACK, FEATURE_VERSION}

NO_OP_PAYLOAD: Final = bytes([NO_OP])
TIME_SET_BACK_PAYLOAD: Final = bytes([TIME_SET_BACK])

_HEADER: Final = struct.Struct(">B16sQQ")
HEADER_BYTES: Final = _HEADER.size  # 33: kind and header
KEY: Final = slice(1, 25)  # session and sequence
NO_SESSION: Final = bytes(16)  # in the header of a scheduled call, which has no caller (rule: scheduled calls)


class ClientHeader(NamedTuple):
    """The first 33 bytes of a payload that a client proposed."""

    kind: int
    session: bytes
    sequence: int
    acknowledged_below: int


def client_payload(kind: int, session: bytes, sequence: int, acknowledged_below: int, body: bytes) -> bytes:
    """Encode a proposal of a client. `session` is 16 bytes; sequences count from 1 (0 opens the session)."""
    if kind not in CLIENT_KINDS or len(session) != 16:
        raise InvalidEntry(f"kind {kind} with a {len(session)}-byte session is not a client entry: a bug in raftlog")
    return _HEADER.pack(kind, session, sequence, acknowledged_below) + body


def client_header(payload: bytes) -> ClientHeader:
    """Decode the header of a client's payload. Raises MalformedEntry if it has none."""
    if len(payload) < HEADER_BYTES or payload[0] not in CLIENT_KINDS:
        raise MalformedEntry(f"a payload of {len(payload)} bytes and kind {payload[:1].hex()} has no client header")
    return ClientHeader._make(_HEADER.unpack_from(payload))


def is_scheduled(payload: bytes) -> bool:
    """Return whether a call, or its header, is that of a scheduled call."""
    return payload.startswith(NO_SESSION, KEY.start)


def proposal_key(session: bytes, sequence: int) -> bytes:
    """Return the 24 bytes at `payload[KEY]`."""
    return session + sequence.to_bytes(8, "big")


def format_proposal_id(key: bytes) -> str:
    """Format the key of a payload or an outcome as a proposal ID."""
    return f"{key[:16].hex()}:{int.from_bytes(key[16:24], 'big')}"


class EntryId(NamedTuple):
    """Index and term: together they name one entry, and its whole history (Log Matching, §5.3)."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int


class Run(NamedTuple):
    """`count` consecutive entries with the same `term` and `log_time` (microseconds since the epoch)."""

    count: int  # type: ignore[assignment]  # hides tuple.count
    term: int
    log_time: int


class EntryBatch(msgspec.Struct, array_like=True, frozen=True):
    """Consecutive entries from `first_index` to `last_index`, inclusive.

    Guarantees, tested by check():
    1. first_index >= 1; an empty batch has last_index == first_index - 1.
    2. The counts of the runs are positive and add up to len(payloads).
    3. Terms are >= 1 and never decrease. Log times never decrease, except at a TIME_SET_BACK entry.
    4. Every payload has at least one byte, and that byte is a known kind.
    """

    first_index: int
    runs: list[Run]
    payloads: list[bytes]

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.payloads) - 1

    @property
    def last_term(self) -> int:
        """Term of the last entry. Raises IndexError on an empty batch."""
        return self.runs[-1].term

    @property
    def payload_bytes(self) -> int:
        return sum(map(len, self.payloads))

    def __len__(self) -> int:
        return len(self.payloads)

    def term_at(self, index: int) -> int:
        return self._run_at(index).term

    def log_time_at(self, index: int) -> int:
        return self._run_at(index).log_time

    def _run_at(self, index: int) -> Run:
        left = index - self.first_index
        if left >= 0:
            for run in self.runs:
                if left < run.count:
                    return run
                left -= run.count
        raise IndexError(f"index {index} is not in entries {self.first_index}-{self.last_index}: a bug in raftlog")

    def slice(self, first_index: int, last_index: int) -> EntryBatch:
        """Return the entries from `first_index` to `last_index`, inclusive, as far as this batch holds them."""
        start = max(first_index, self.first_index) - self.first_index
        stop = min(last_index - self.first_index + 1, len(self.payloads))
        if start == 0 and stop == len(self.payloads):
            return self
        runs: list[Run] = []
        position = 0
        for run in self.runs:
            count = min(position + run.count, stop) - max(position, start)
            if count > 0:
                runs.append(Run(count, run.term, run.log_time))
            position += run.count
        return EntryBatch(self.first_index + start, runs, self.payloads[start:stop] if stop > start else [])

    def check(self) -> None:
        """Raise InvalidEntry, naming the violated guarantee. Called at the boundaries: disk, network and tests."""
        if self.first_index < 1:
            raise InvalidEntry(f"first_index {self.first_index} is below 1")
        total, term, log_time = 0, 1, 0
        for run in self.runs:
            if run.count < 1:
                raise InvalidEntry(f"a run of {run.count} entries")
            if run.term < term:
                raise InvalidEntry(f"term goes back from {term} to {run.term}")
            if run.log_time < log_time and self.payloads[total : total + 1] != [TIME_SET_BACK_PAYLOAD]:
                raise InvalidEntry(f"log time goes back from {log_time} to {run.log_time}")
            total, term, log_time = total + run.count, run.term, run.log_time
        if total != len(self.payloads):
            raise InvalidEntry(f"runs count {total} entries, payloads are {len(self.payloads)}")
        for position, payload in enumerate(self.payloads):
            if not payload or payload[0] not in KINDS:
                raise InvalidEntry(
                    f"entry {self.first_index + position} has the unknown kind {payload[:1].hex() or 'none'}"
                )
