"""Tells whether a client's entry is well-formed, from its bytes alone (rule: malformed entries).

The leader appends only entries that pass check_entry(). Apply uses the same functions on an entry that is in the log
anyway. They raise MalformedEntry if every release must reject it, and InvalidEntry if a newer one may apply it.

A call of a command is not checked here, because the worker gives a result even to one that it cannot decode.
"""

from raftlog.apply.transactions.well_formed import check_write_set
from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.exceptions.consensus import MalformedEntry
from raftlog.raft.consensus.entries import HEADER_BYTES, PLAIN, WRITE_SET_KINDS, client_header


def check_entry(payload: bytes, *, vendor: str) -> None:
    """Raise InvalidEntry unless this node could give the payload a result. Thread-safe."""
    header, body = client_header(payload), memoryview(payload)[HEADER_BYTES:]
    if header.kind in WRITE_SET_KINDS:
        check_write_set(decode_write_set(body), vendor)
    elif header.kind == PLAIN:
        raise MalformedEntry("a plain entry cannot be decoded by a node with a database. Propose a command instead")
