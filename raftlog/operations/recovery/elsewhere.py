"""Finds rows on this host that no other member has. Subcommands check for them before moving a database aside.

A running member is sent the same requests as for a row comparison (divergence/row_requests.py). Its database is read
in chunks and may change in the meantime, in which case a changed row counts as missing.

This code runs on a subcommand's main thread.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from django.db import connections

from raftlog.apply.transactions.write_set import row_hash
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status, send
from raftlog.operations.divergence.row_requests import HashRows
from raftlog.operations.divergence.table_reader import TableReader
from raftlog.operations.divergence.table_sums import CHUNK, remainders
from raftlog.operations.inspection.requests import DescribeEntry
from raftlog.operations.recovery.survivors import other_members
from raftlog.raft.server.node_request import NodeRequest
from raftlog.snapshots.unreplicated import Found

TIMEOUT: Final = 30.0  # seconds to wait for a response


class RunningMember(NamedTuple):
    """Another member whose node is running and belongs to a cluster."""

    settings: Settings
    node_id: str
    address: str
    lists_this_host: bool = True  # among the members of its cluster

    def send[Answer](self, request: NodeRequest[Answer]) -> Answer:
        """Send a request to this node. Raises RaftlogError, OSError."""
        return send(self.settings, request, target=self.address, timeout=TIMEOUT)

    def holds(self, found: Found) -> bool:
        """Return whether its log has the database's last applied entry, and hence all earlier ones. Raises OSError."""
        try:
            base = self.send(DescribeEntry(found.applied_index))
        except RaftlogError:
            return False  # compacted, or never there
        return (base.configuration.cluster_id, base.term) == (found.cluster_id, found.applied_term)


def find_member(settings: Settings) -> RunningMember | None:
    """Return the first other member that answers and belongs to a cluster, or None."""
    for node_id, address in other_members(settings).items():
        with contextlib.suppress(RaftlogError, OSError):
            if (status := fetch_status(settings, address)).cluster_id:
                return RunningMember(settings, node_id, address, settings.node_id in status.members)
    return None


@contextlib.contextmanager
def table_reader(alias: str) -> Iterator[TableReader]:
    """Open a reader for this host's database. Raises Django's database errors."""
    connection: Any = connections[alias]
    with connection.wrap_database_errors, contextlib.closing(connection.table_reader()) as reader:
        yield reader


def changed_by_others(
    alias: str, tables: Sequence[tuple[str, str]], *, unhashed: bool = False
) -> list[tuple[str, str]]:
    """Return those of `tables` whose rows differ from what the log produced.

    With `unhashed`, also return the unhashed tables, for which that cannot be determined.
    """
    with table_reader(alias) as reader:
        found = remainders(reader, lambda: None)
        names = {name for name, _, remainder in found if remainder.is_edit or (unhashed and remainder.since)}
    return [(schema, name) for schema, name in tables if names & {name, f"{schema}.{name}"}]


def count_missing(member: RunningMember, alias: str, tables: Sequence[tuple[str, str]]) -> dict[str, int]:
    """Count, per table, the rows that `member` lacks or has with different values. Tables with none are omitted.

    Raises RaftlogError, OSError.
    """
    with table_reader(alias) as reader:
        with reader.snapshot() as snapshot:
            known = set(snapshot.tables())
        names = [name if name in known else f"{schema}.{name}" for schema, name in tables]
        counts = {name: _count_missing(member, reader, name) for name in names}
    return {name: count for name, count in counts.items() if count}


def _count_missing(member: RunningMember, reader: TableReader, table: str) -> int:
    count, after = 0, None
    while True:
        with reader.snapshot() as snapshot:
            if not (images := snapshot.images(table, after, None, CHUNK)):
                return count
            upto = snapshot.key_of(table, images[-1])
        there, after = _hashes(member, table, after, upto), upto
        count += sum(row_hash(image) not in there for image in images)


def _hashes(member: RunningMember, table: str, after: list[Any] | None, upto: list[Any]) -> set[bytes]:
    """Return the hashes of the member's rows with keys in the range (after, upto]."""
    hashes: set[bytes] = set()
    while True:
        found = member.send(HashRows(table, after, upto))
        hashes.update(hashed for _, hashed in found)
        if len(found) < 2 * CHUNK:
            return hashes
        after = found[-1][0]
