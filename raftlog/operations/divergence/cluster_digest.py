"""Compares the data on all nodes for `raft check-replicas`, and identifies the rows that differ.

Each node hashes its tables as of the last entry it has applied. Two nodes at the same index are identical if their
table sums are equal and their running hashes do not differ. Two nodes at different indexes are identical if both are
still applying entries, only the log has changed their rows, and their running hashes at the lower index are equal. An
unhashed table must have the same remainder on both (node/divergence/scan.py).

The reference is the node that matches the most voters. The others are compared with the reference row by row, and a row
only counts as different if no entry after the lower of the two indexes has written that row.

Nodes with the same rows then compare the values they compute from them in the same way (rule: computed values).

A schema change can make identical nodes look different: one node may not have applied the change yet, and on
PostgreSQL, a dropped, truncated or rewritten table is missing or empty even in an older snapshot. Such a comparison is
repeated.
"""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from raftlog.apply.metadata.running_hash import first_difference
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import connect, fetch_status, in_parallel
from raftlog.operations.divergence.differences import row_differences
from raftlog.operations.divergence.digest_states import DONE, ENDED, FAILED, OUTDATED
from raftlog.operations.divergence.requests import (
    DigestStatus,
    EndDigest,
    GetDigestStatus,
    GetRunningHashes,
    GetSchemaIndex,
    PrepareDigest,
    TableSum,
)
from raftlog.operations.divergence.row_requests import RowRequest
from raftlog.operations.inspection.entries import shorten
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.utils import clock
from raftlog.utils.redaction import error_without_values

POLL: Final = 0.1  # seconds
END_TIMEOUT: Final = 2.0  # seconds for the answer to EndDigest
MAX_ATTEMPTS: Final = 3  # comparisons, if each overlaps a schema change


def find_members(settings: Settings) -> NodeStatus:
    """Return the status of the first node that responds, or raise the last node's RaftlogError or OSError."""
    targets = [None, *settings.members.values()]
    for target in targets[:-1]:
        with contextlib.suppress(RaftlogError, OSError):
            return fetch_status(settings, target)
    return fetch_status(settings, targets[-1])


class MemberDigest:
    """One member's table sums. Used by one thread at a time."""

    def __init__(self, settings: Settings, node_id: str, address: str, digest: bytes, timeout: float) -> None:
        self.node_id = node_id
        self.status = DigestStatus()  # the latest answer to poll(), or empty before the first
        # Index -> the running hash at that index. Set by note_hashes().
        self.hashes: dict[int, bytes] = {}
        self.error = ""  # the first failure, if any; set by poll() and attempt()
        self._digest = digest
        self._timeout = timeout
        self.client = connect(settings, address)

    @property
    def is_done(self) -> bool:
        return not self.error and self.status.state == DONE

    @property
    def is_over(self) -> bool:
        return bool(self.error) or self.is_done

    def send[Answer](self, request: NodeRequest[Answer]) -> Answer:
        return self.client.send(request, self._timeout)

    def prepare(self, tables: list[str]) -> None:
        self.send(PrepareDigest(self._digest, tables))

    def read_rows[Answer](self, request: RowRequest[Answer]) -> Answer:
        """Query the digest's snapshot."""
        return self.send(replace(request, digest=self._digest))

    def poll(self) -> None:
        """Fetch the status of the member's digest, and record any failure in `error`.

        Keep calling this once the member is done, because it releases its snapshot when it is no longer asked.
        """
        self.status = self.send(GetDigestStatus(self._digest))
        if self.status.state in (FAILED, OUTDATED, ENDED):
            self.error = self.status.error or "hashing stopped before it was done. Compare again"

    def note_hashes(self, indices: set[int]) -> None:
        for index in indices:
            if (value := self.send(GetRunningHashes(index)).at) is not None:
                self.hashes[index] = value

    def attempt(self, work: Callable[[MemberDigest], object]) -> None:
        """Run `work` unless this member has already failed, recording any failure in `error`."""
        try:
            if not self.error:
                work(self)
        except (RaftlogError, OSError) as error:
            self.error = f"{type(error).__name__}: {error}"

    def end(self) -> None:
        """Release the node's snapshot, even after a failure, because a node that was merely slow still holds it."""
        with contextlib.closing(self.client), contextlib.suppress(RaftlogError, OSError):
            self.client.send(EndDigest(self._digest), END_TIMEOUT)


class ClusterDigest:
    """One comparison, used by one thread. Leaving its `with` block releases the nodes' snapshots."""

    def __init__(self, settings: Settings, status: NodeStatus, tables: list[str], timeout: float) -> None:
        digest = os.urandom(16)
        self.tables = tables
        self.voters = [name for name, member in status.members.items() if member.voter]
        self.leader_id = status.leader_id
        addresses = {name: member.address for name, member in status.members.items()}
        self.members = [MemberDigest(settings, name, addresses[name], digest, timeout) for name in sorted(addresses)]
        self._by_id = {member.node_id: member for member in self.members}

    def __enter__(self) -> ClusterDigest:
        return self

    def __exit__(self, *exc_info: object) -> None:
        in_parallel(lambda node_id: self._by_id[node_id].end(), self._by_id)

    def _each(self, work: Callable[[MemberDigest], object]) -> None:
        in_parallel(lambda node_id: self._by_id[node_id].attempt(work), self._by_id)

    def begin(self) -> None:
        """Have all nodes hash their rows. Raises RaftlogError if none can."""
        self._each(lambda member: member.prepare(self.tables))
        if all(member.error for member in self.members):
            reasons = "; ".join(f"{member.node_id}: {member.error}" for member in self.members)
            raise RaftlogError(f"no node can hash its rows ({reasons}). See `manage.py raft status`")

    def follow(self, on_progress: Callable[[list[MemberDigest]], None]) -> None:
        """Wait until every member has finished hashing or has failed."""
        indices: set[int] = set()
        while not all(member.is_over for member in self.members):
            clock.sleep(POLL)
            self._each(lambda member: member.poll())
            on_progress(self.members)
            if not indices and all(member.is_over or member.status.index for member in self.members):
                # Fetch these right away, because a node only remembers the running hashes of recent entries.
                indices = {member.status.index for member in self.members if not member.error}
                self._each(partial(MemberDigest.note_hashes, indices=indices))

    def overlaps_schema_change(self) -> bool:
        """Return whether a node has applied a schema change that the snapshot of a serving node does not include."""
        if any(member.status.state == OUTDATED for member in self.members):
            return True  # TRUNCATE usually enters the log as rows, so the schema index does not show it
        snapshot_indices = {
            member.node_id: member.status.index
            for member in self.members
            if member.status.index and not member.status.standing
        }
        schema_indices = in_parallel(lambda node_id: self._by_id[node_id].send(GetSchemaIndex()), snapshot_indices)
        return any(index > min(snapshot_indices.values()) for index in schema_indices.values())


IDENTICAL, DIFFERENT, INCOMPLETE = 0, 1, 2

BY_HOST: Final = "computed by each host"  # a cause of differences

type Data = dict[str, Any]


def compare_rows(
    settings: Settings,
    status: NodeStatus,
    tables: list[str],
    timeout: float,
    on_progress: Callable[[list[MemberDigest]], None],
) -> Data:
    """Compare `tables`, or all tables if the list is empty, on the members in `status`, and return the report().

    `timeout` is in seconds, for each answer. Raises RaftlogError if no node can hash its rows, or if every attempt
    overlaps a schema change.
    """
    for _ in range(MAX_ATTEMPTS):
        with ClusterDigest(settings, status, tables, timeout) as digest:
            digest.begin()
            digest.follow(on_progress)
            found = report(digest)
            if found["exit_code"] == IDENTICAL or not digest.overlaps_schema_change():
                return found
    raise RaftlogError(
        f"the nodes could not be compared, because each of {MAX_ATTEMPTS} attempts overlapped a schema change or a "
        "TRUNCATE. Wait until all nodes have applied the migrations (see `manage.py raft status`), and compare again"
    )


def report(digest: ClusterDigest) -> Data:
    """Return the result of a finished comparison as plain data, including the subcommand's `exit_code`."""
    done = [member for member in digest.members if member.is_done]
    reference, identical = find_reference(done, digest.voters, digest.leader_id)
    differences = [each for member in done for each in edited_tables(member)]
    tables = reference.status.tables if reference is not None else {}
    failures: dict[str, str] = {}  # node -> why some of its rows could not be compared
    for member in done:
        if reference is not None and member is not reference:
            if member.node_id not in identical:
                differences += compare(reference, member, differences, failures)
            if results := other_results(reference, member, differences):
                differences += results
                identical.discard(member.node_id)
            if member.node_id in identical:
                differences += compare(reference, member, [], failures, is_computed=True)
    differences += [each for member in done for each in stale_indexes(member)]
    identical -= {each["node"] for each in differences if each["cause"] == BY_HOST} | failures.keys()
    different = {each["node"] for each in differences}
    incomplete = [m.node_id for m in digest.members if m.node_id not in identical | different]
    voters_in_sync = len(identical & set(digest.voters))
    return {
        "index": min((m.status.index for m in done if m.node_id in identical), default=None),
        "reference": reference.node_id if reference is not None else None,
        "identical": sorted(identical),
        "majority": voters_in_sync > len(digest.voters) // 2,
        "nodes": {member.node_id: describe_member(member, identical, different, failures) for member in digest.members},
        "tables": {name: {"rows": table.rows, "sum": table.sum.hex()} for name, table in tables.items()},
        "differences": differences,
        "incomplete": incomplete,
        "exit_code": DIFFERENT if differences else INCOMPLETE if incomplete or reference is None else IDENTICAL,
    }


def describe_member(member: MemberDigest, identical: set[str], different: set[str], failures: dict[str, str]) -> Data:
    if not member.is_done:
        result = "did not answer"
    elif member.node_id in different:
        result = "differs"
    elif member.node_id in failures:
        result = "not compared"
    else:
        result = "identical" if member.node_id in identical else "identical so far"
    return {
        "result": result,
        "index": member.status.index if member.status.state else None,
        "rows": member.status.rows if member.status.state else None,
        "standing": member.status.standing,
        "error": member.error or failures.get(member.node_id, ""),
    }


def find_reference(done: list[MemberDigest], voters: list[str], leader_id: str) -> tuple[MemberDigest | None, set[str]]:
    """Return the node that matches the most voters, and the nodes that match that node."""
    if not done:
        return None, set()

    def identical(member: MemberDigest) -> set[str]:
        return {other.node_id for other in done if are_identical(member, other)}

    def weight(member: MemberDigest) -> tuple[int, int, int, bool]:
        names = identical(member)
        same_computed = sum(other.status.computed == member.status.computed for other in done)
        return len(names & set(voters)), -len(list(edited_tables(member))), same_computed, leader_id in names

    best = max(done, key=weight)
    return best, identical(best)


def are_identical(member: MemberDigest, other: MemberDigest) -> bool:
    lower, higher = sorted(each.status.index for each in (member, other))
    here, there = member.hashes.get(lower), other.hashes.get(lower)
    hashes_equal = here == there if here and there else None  # None: a node no longer remembers the hash
    if lower == higher:
        ours, theirs = ({name: t.sum for name, t in each.status.tables.items()} for each in (member, other))
        return ours == theirs and hashes_equal is not False
    remainders = []
    for each in (member, other):
        tables = each.status.tables
        hashed = (t for t in tables.values() if t.remainder is None)
        if each.status.standing or any(t.sum != (t.kept or EMPTY) for t in hashed):
            return False
        remainders.append({name: t.remainder for name, t in tables.items() if t.remainder is not None})
    return bool(hashes_equal) and remainders[0] == remainders[1]


def edited_tables(member: MemberDigest) -> Iterator[Data]:
    """Yield the tables that were changed outside raftlog, so that their rows no longer match this node's log."""
    for name, table in sorted(member.status.tables.items()):
        if table.kept is not None and table.kept != table.sum:
            yield {"node": member.node_id, "table": name, "rows": []} | _cause("not by the log", member.status.index)


def stale_indexes(member: MemberDigest) -> Iterator[Data]:
    for name, text in sorted(member.status.stale.items()):
        yield {"node": member.node_id, "table": name, "rows": [{"stale": text}]} | _cause(BY_HOST, member.status.index)


def _cause(cause: str, index: int, is_exact: bool = False) -> Data:
    return {"cause": cause, "since": {"index": index, "exact": is_exact}}


def compare(
    reference: MemberDigest,
    member: MemberDigest,
    known: list[Data],
    failures: dict[str, str],
    *,
    is_computed: bool = False,
) -> list[Data]:
    """Return the tables whose rows differ from the reference's. Rows of a table in `known` are added there instead."""
    found = []
    ours: Mapping[str, TableSum] = reference.status.computed if is_computed else reference.status.tables
    theirs: Mapping[str, TableSum] = member.status.computed if is_computed else member.status.tables
    at_one_index = reference.status.index == member.status.index
    since = _cause(BY_HOST, member.status.index) if is_computed else None
    for table in sorted(ours.keys() | theirs.keys()):
        if (at_one_index or is_computed) and table in ours and table in theirs and ours[table].sum == theirs[table].sum:
            continue
        rows: list[Data]
        differs = at_one_index  # the sums prove a difference; at different indexes, only a differing row does
        try:
            found_rows = row_differences(member.read_rows, reference.read_rows, table)
            rows = [{"key": each.key, "reference": each.there, "node": each.here} for each in found_rows]
            differs |= bool(rows)
        except (RaftlogError, OSError) as error:
            rows = [{"error": f"{type(error).__name__}: {error}"}]
            failures[member.node_id] = f"table {table}: {error_without_values(str(error))}. Compare again"
        edited = next((each for each in known if (each["node"], each["table"]) == (member.node_id, table)), None)
        if edited is not None:
            edited["rows"] = rows
        elif differs:
            since = since or differing_since(reference, member)
            found.append({"node": member.node_id, "table": table, "rows": rows, **since})
    return found


def differing_since(reference: MemberDigest, member: MemberDigest) -> Data:
    """Find the entry at which the two running hashes diverge. If they are equal, no entry caused the difference."""

    def value_at(node: MemberDigest, index: int) -> bytes | None:
        # The node itself may have forgotten a noted hash by now.
        return node.hashes.get(index) or node.send(GetRunningHashes(index)).at

    upto = min(reference.status.index, member.status.index)
    cause, index, is_exact = "unknown", upto, False
    with contextlib.suppress(RaftlogError, OSError):  # what was found until then still holds
        here, there = value_at(reference, upto), value_at(member, upto)
        if here is not None and there is not None:
            cause = "not by the log" if here == there else "by an entry"
        if cause == "by an entry":
            index, is_exact = first_difference(partial(value_at, reference), partial(value_at, member), upto)
    return _cause(cause, index, is_exact)


def other_results(reference: MemberDigest, member: MemberDigest, known: list[Data]) -> list[Data]:
    """Report an entry that returned different results on the two nodes, which only the running hashes reveal."""
    if any(each["node"] == member.node_id for each in known):
        return []
    since = differing_since(reference, member)
    if since["cause"] != "by an entry":
        return []
    return [{"node": member.node_id, "table": "", "rows": [], **since}]


# Formatting


def difference_lines(difference: dict[str, Any], reference: str | None) -> list[str]:
    since, cause = difference["since"], difference["cause"]
    when = f"{'since' if since['exact'] else 'since or before'} entry {since['index']}"
    where = f"table {difference['table']}" if difference["table"] else "what an entry returned"
    lines = [f"{difference['node']}, {where}: differs {when}, {'cause unknown' if cause == 'unknown' else cause}"]
    for row in difference["rows"]:
        if "stale" in row:
            lines.append(f"  an index does not match what this host computes now: {row['stale']}")
            continue
        if "error" in row:
            lines.append(f"  its rows cannot be compared: {row['error']}")
            continue
        lines.append(f"  row {row['key'][0] if len(row['key']) == 1 else row['key']!r}:")
        ours, theirs = row["reference"] or {}, row["node"] or {}
        if not ours or not theirs:
            has, lacks = (reference, difference["node"]) if ours else (difference["node"], reference)
            lines.append(f"    on {has} {shorten(ours or theirs)}, not on {lacks}")
            continue
        for name in ours.keys() | theirs.keys():
            if ours.get(name) != theirs.get(name):
                here, there = shorten(ours.get(name)), shorten(theirs.get(name))
                lines.append(f"    {name}: {here} on {reference}, {there} on {difference['node']}")
    return lines


def sentence(found: dict[str, Any], *, differs_otherwise: bool = False, with_steps: bool = True) -> str:
    """Summarize a report. With `differs_otherwise`, the hosts have different definitions.

    Without `with_steps`, the caller says how to rebuild the databases that differ from the majority's.
    """
    rows = sum(each["rows"] for each in found["tables"].values())
    if found["reference"] is None:
        return "No node could hash its rows. Fix the problems in the table, then compare again."
    if found["differences"]:
        differing = sorted({each["node"] for each in found["differences"]})
        nodes = ", ".join(differing)
        if all(each["cause"] == BY_HOST for each in found["differences"]):
            return (
                f"The rows are the same, but the values computed from them differ on {nodes}. Install one database "
                "release on all hosts (see `manage.py raft status`). Then refresh a materialized view that is named, "
                "or run `manage.py raft repair --database --from-peers` on each host that still differs."
            )
        if not found["majority"]:
            return f"The data differs ({nodes}) and no majority agrees. Decide which copy is right before repairing."
        finding = f"The data on {nodes} differs from the majority's."
        repairs = " and ".join(f"`manage.py raft repair --database` on {node_id}" for node_id in differing)
        return f"{finding} To rebuild it, stop the node there, and run {repairs}." if with_steps else finding
    verdict = "have the same rows" if differs_otherwise else "are identical"
    text = f"{', '.join(found['identical'])} {verdict} at entry {found['index']}"
    text += f": {len(found['tables'])} tables, {rows:,} rows"
    return (
        f"{text}; {', '.join(found['incomplete'])} could not be compared there." if found["incomplete"] else f"{text}."
    )
