"""The requests with which nodes compare their running hashes, and those of a digest (node/divergence/digest.py).

row_requests.py has the requests about rows, and definitions.py the one about PostgreSQL's objects.
"""

import msgspec

from raftlog.apply.transactions.fingerprint import Remainder
from raftlog.raft.server.node_request import Acknowledgement, NodeRequest


class RunningHashes(msgspec.Struct, frozen=True, kw_only=True):
    """A node's running hashes. A hash is None if the node has not reached that index, or has forgotten the hash."""

    cluster_id: str = ""
    applied: int = 0  # the last entry that the node has applied
    value: bytes | None = None  # the hash at `applied`
    at: bytes | None = None  # the hash at the requested index
    differences: dict[str, bytes] = {}  # by table, how the requested entry has changed its checksum
    failed: bool = False  # whether the requested entry has failed on the node
    diverged: str = ""  # how the node's database has diverged, if it has


class GetRunningHashes(NodeRequest[RunningHashes], frozen=True, tag="fingerprint"):
    index: int
    is_awaited: bool = False  # whether the asking node applies nothing until it knows the hash at `index`


class EntryResults(msgspec.Struct, frozen=True):
    applied: int  # the last entry that the node has applied
    changes: list[tuple[int, bytes]]  # the index and the encoded differences of each entry that has succeeded


class GetEntryResults(NodeRequest[EntryResults], frozen=True, tag="fingerprint_results"):
    index: int  # of the first entry


class GetRemainders(NodeRequest[dict[str, Remainder]], frozen=True, tag="remainders"):
    """Asks for the remainder that the node has found for each unhashed table."""


class AcceptEntry(NodeRequest[None], frozen=True, tag="accept_entry"):
    """Make a single voter continue after the entry at which it waits for the operator (rule: replayed entries)."""

    index: int


class PrepareDigest(NodeRequest[Acknowledgement], frozen=True, tag="digest_prepare"):
    """Start a digest, which ends the previous one."""

    digest: bytes  # a random ID, with which later requests refer to it
    tables: list[str]  # empty for all


class TableSum(msgspec.Struct, frozen=True):
    sum: bytes  # of the hashes of the rows


class TableDigest(TableSum, frozen=True, omit_defaults=True):
    rows: int
    kept: bytes | None  # the checksum that the apply thread maintains, if there is a complete one
    remainder: Remainder | None = None  # of an unhashed table


class DigestStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a node's digest, and its result. `tables` and `computed` are empty until the digest is done."""

    state: str = ""  # see digest_states.py
    error: str = ""  # why the digest has failed, if it has
    index: int = 0  # the snapshot's applied index, or 0 until the snapshot is open
    standing: str = ""  # why the node had diverged or stopped serving when the digest began, if so
    rows: int = 0  # hashed so far
    tables: dict[str, TableDigest] = {}
    computed: dict[str, TableSum] = {}  # with the values that each host computes (rule: computed values)
    stale: dict[str, str] = {}  # see Snapshot.stale_indexes()


class GetDigestStatus(NodeRequest[DigestStatus], frozen=True, tag="digest_status"):
    digest: bytes


class GetSchemaIndex(NodeRequest[int], frozen=True, tag="digest_schema_index"):
    """Asks for the last entry that has changed the schema by now, which a digest's own snapshot cannot tell."""


class EndDigest(NodeRequest[Acknowledgement], frozen=True, tag="digest_end"):
    digest: bytes
