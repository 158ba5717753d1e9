"""Finds where and how two databases differ, for the compare thread, `raft digest`, and subcommands that move one aside.

A table is first compared with its checksum, and then with another node's rows, key by key. Neither node has to pause.
A table's checksum and rows are read in one snapshot, so a scan is exact. Two nodes may be at different indices during
a comparison, in which case a difference counts only if neither has written the row since the lower index.

Each vendor implements TableReader, and rows are hashed identically for all of them (rule: fingerprints).
Everything here runs on the caller's thread, with the caller's reader, and takes no lock.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from raftlog.apply.held import Held
from raftlog.apply.metadata.running_hash import History, first_difference
from raftlog.apply.transactions.fingerprint import EMPTY, Remainder, as_sum, sum_of, total_of
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.versions import TableVersions
from raftlog.apply.transactions.write_set import ColumnNames, row_hash
from raftlog.exceptions import RaftlogError
from raftlog.operations.divergence.secrets import without_secrets
from raftlog.raft.consensus.entries import SCHEMA, TRANSACTION
from raftlog.utils import clock
from raftlog.utils.redaction import key_without_secrets

CHUNK: Final = 2_048  # rows that are hashed and compared at a time
# A table's sum is computed from fewer rows at a time if they are large, as estimated from a sample of the last chunk.
CHUNK_BYTES: Final = 8 << 20
FIRST_CHUNK: Final = 8  # rows
MAX_ROWS: Final = 10  # maximum number of differing rows to report
SHOWN: Final = 200  # maximum number of characters or bytes to show of a value
# Table name suffix that selects its rows along with the values each host computes.
COMPUTED: Final = " (computed)"


class TableRewritten(RaftlogError):
    """PostgreSQL: a snapshot can no longer read the rows of a table. A new snapshot can."""


class Snapshot(Protocol):
    """A consistent view of the database. images() and image() raise TableRewritten."""

    @property
    def applied_index(self) -> int:
        """The last entry applied in this view. Raises a driver error if the database was never replicated."""

    @property
    def schema_index(self) -> int:
        """The last entry in this view that has changed the schema."""

    def stored_fingerprints(self) -> dict[str, bytes]:
        """Table -> the sum of its row hashes, as maintained by the apply thread. The sum is partial if unhashed."""

    def versions(self, table: str) -> TableVersions: ...

    def tables(self) -> list[str]:
        """Tables that are replicated."""

    def unreplicated_tables(self) -> list[str]:
        """PostgreSQL: tables that another program has created on this server."""

    def columns(self, table: str) -> list[str]:
        """Names of the columns of an image."""

    def column_names(self, digest: bytes) -> ColumnNames | None:
        """Return the columns of a present or earlier table schema, or None if the digest is unknown."""

    def table_schema(self, table: str) -> TableSchema | None: ...

    def images(self, table: str, after: list[Any] | None, upto: list[Any] | None, limit: int) -> list[Sequence[Any]]:
        """Return the stored columns of the first `limit` rows with keys in the range (after, upto], in key order."""

    def key_of(self, table: str, image: Sequence[Any]) -> list[Any]: ...

    def image(self, table: str, key: list[Any]) -> list[Any] | None: ...

    def virtual_table_contents(self) -> Iterator[tuple[str, Iterator[Sequence[Any]], bool]]:
        """Yield each table that hosts maintain locally, its contents, and whether the table is intact."""

    def computing_tables(self) -> list[str]:
        """Tables with values that each host computes for itself. Append COMPUTED to a name to read them."""

    def stale_indexes(self, pause: Callable[[], None]) -> dict[str, str]:
        """Table -> how one of its indexes differs from what this host computes now, for example after an upgrade."""

    def blocks_others(self) -> bool:
        """Whether a schema change is waiting for this view to end."""

    def last_written(self, table: str, key: list[Any]) -> int:
        """Return an index after which no entry has written this row, or 0 if none ever has."""


class TableReader(Protocol):
    """A dedicated read connection, as opened by BackendPort.table_reader()."""

    def snapshot(self) -> AbstractContextManager[Snapshot]: ...

    def has_interrupted_commit(self) -> bool:
        """Whether snapshot() is impossible until the node has applied an entry that it crashed on (rule: commit)."""

    def close(self) -> None: ...


# A question about the rows of one node: (name of ANSWERS, arguments) -> answer. Raises RaftlogError.
Ask = Callable[[str, dict[str, Any]], Any]


class RowDifference(msgspec.Struct, frozen=True):
    """A row's values by column, here and on a peer. A side is None if the row is missing there."""

    table: str
    key: list[Any]
    here: dict[str, Any] | None
    there: dict[str, Any] | None

    def without_values(self) -> DifferingRow:
        table, key = self.table, key_without_secrets(self.key)
        if self.here is None or self.there is None:
            return DifferingRow(table, key, [], "here" if self.here is None else "there")
        names = self.here.keys() | self.there.keys()
        return DifferingRow(table, key, sorted(name for name in names if self.here.get(name) != self.there.get(name)))


class DifferingRow(msgspec.Struct, frozen=True):
    """What the status and the node's log say about a RowDifference (rule: secrets). `raft digest` shows the values."""

    table: str
    key: list[Any]  # only the key's integers
    columns: list[str]  # the ones that differ
    missing: str = ""  # "here" or "there", if only one side has the row

    def __str__(self) -> str:
        row = f"row {self.key[0] if len(self.key) == 1 else self.key} of table {self.table}"
        if self.missing:
            return f"{row} is missing {self.missing}"
        return f"{row} differs in {', '.join(self.columns)}" if self.columns else f"{row} differs"


# The sum of a table


class ScanEnded(Exception):
    """A scan was interrupted because the node is stopping or the time limit has passed."""


class GivesWay(Exception):
    """A table's scan has to start over, because a schema change is waiting for the scan."""


def pausing(ended: threading.Event, rest: float, max_rest: float) -> Callable[[], None]:
    """Return a function that sleeps `rest` times as long as the work since its last call, or raises ScanEnded."""
    began = clock.monotonic()

    def pause() -> None:
        nonlocal began
        if ended.wait(min(max_rest, (clock.monotonic() - began) * rest)):
            raise ScanEnded
        began = clock.monotonic()

    return pause


def sum_rows(
    open_snapshot: Callable[[], AbstractContextManager[Snapshot]],
    table: str,
    after: list[Any] | None = None,
    upto: list[Any] | None = None,
    on_chunk: Callable[[int], None] = lambda count: None,
) -> tuple[int, bytes]:
    """Return the number of rows between two keys, and the sum of their hashes.

    `on_chunk` is called with the number of rows in each chunk. The callback may sleep, or raise to end the scan.
    """
    total = count = 0
    limit = min(FIRST_CHUNK, CHUNK)
    while True:
        with open_snapshot() as snapshot:
            if images := snapshot.images(table, after, upto, limit):
                after = snapshot.key_of(table, images[-1])
        total += total_of(images)
        count += len(images)
        on_chunk(len(images))
        if len(images) < limit:
            return count, as_sum(total)
        sample = images[:: len(images) // FIRST_CHUNK or 1]
        size = sum(len(value) for image in sample for value in image if isinstance(value, str | bytes))
        limit = max(1, min(CHUNK, CHUNK_BYTES * len(sample) // (size or 1)))


def remainder_of(snapshot: Snapshot, table: str, pause: Callable[[], None]) -> Remainder:
    """Return the sum of a table's rows minus its checksum. `pause` is called after each chunk. Raises GivesWay."""

    def on_chunk(count: int) -> None:
        pause()
        if count and snapshot.blocks_others():
            raise GivesWay

    _, total = sum_rows(lambda: nullcontext(snapshot), table, on_chunk=on_chunk)
    return snapshot.versions(table).remainder(total)


def remainders(
    reader: TableReader, pause: Callable[[], None], tables: Collection[str] = (), *, with_unreplicated: bool = True
) -> Iterator[tuple[str, int, Remainder]]:
    """Yield (table, applied index, remainder) for each of `tables`, or for all."""
    if not tables:
        with reader.snapshot() as snapshot:
            kept = snapshot.stored_fingerprints()
            unreplicated = snapshot.unreplicated_tables() if with_unreplicated else []
            tables = sorted({*snapshot.tables(), *kept, *unreplicated}) if kept else []
    for name in tables:
        while True:
            try:
                with reader.snapshot() as snapshot:
                    index, found = snapshot.applied_index, remainder_of(snapshot, name, pause)
            except (GivesWay, TableRewritten):
                continue
            if found.sum == EMPTY:
                break
            with reader.snapshot() as snapshot:  # on PostgreSQL, a schema change shows through an older snapshot
                if snapshot.versions(name).schema_changed <= index:
                    break
        yield name, index, found


# Answers to peers


def answer_chunk(reader: TableReader, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return the checksum of the next chunk after a key, and the chunk's last key (None at the end of the table)."""
    with reader.snapshot() as snapshot:
        images = snapshot.images(table := arguments["table"], arguments["after"], None, CHUNK)
        return {"last": snapshot.key_of(table, images[-1]) if len(images) == CHUNK else None, "sum": sum_of(images)}


def answer_hashes(reader: TableReader, arguments: dict[str, Any]) -> list[tuple[list[Any], bytes]]:
    """Key and hash of each row between two keys."""
    with reader.snapshot() as snapshot:
        images = snapshot.images(table := arguments["table"], arguments["after"], arguments["upto"], 2 * CHUNK)
        return [(snapshot.key_of(table, image), row_hash(image)) for image in images]


def answer_sum(reader: TableReader, arguments: dict[str, Any]) -> bytes:
    """The sum of all rows of a table between two keys."""
    return sum_rows(reader.snapshot, arguments["table"], arguments["after"], arguments["upto"])[1]


def answer_row(reader: TableReader, arguments: dict[str, Any]) -> dict[str, Any]:
    """Return one row and its key, with secrets hidden, and an index by which the row was last written."""
    table, key = arguments["table"], arguments["key"]
    with reader.snapshot() as snapshot:
        image = snapshot.image(table, key)
        shown = shown_key = None
        if image is not None and (table_schema := snapshot.table_schema(table)) is not None:
            values = without_secrets(table, dict(zip(snapshot.columns(table), image, strict=True)))
            shown_key = [values[table_schema.columns[position]] for position in table_schema.key]
            shown = {name: value[:SHOWN] if isinstance(value, str | bytes) else value for name, value in values.items()}
        return {
            "applied": snapshot.applied_index,
            "written": snapshot.last_written(table, key),
            "hash": row_hash(image) if image is not None else b"",
            "row": shown,
            "key": shown_key,
        }


ANSWERS: Final[dict[str, Callable[[TableReader, dict[str, Any]], Any]]] = {
    "fingerprint_chunk": answer_chunk,
    "fingerprint_hashes": answer_hashes,
    "fingerprint_row": answer_row,
    "fingerprint_sum": answer_sum,
}


def asking(reader: TableReader) -> Ask:
    """Return an Ask that answers from this process's own database."""
    return lambda name, arguments: ANSWERS[name](reader, arguments)


# Two nodes' rows


def row_difference(ask_here: Ask, ask_there: Ask, table: str, key: list[Any]) -> RowDifference | None:
    """How a row differs between two nodes.

    Returns None if they are equal, or if an entry that one node has not yet applied could explain the difference.
    """
    arguments = {"table": table, "key": key}
    here, there = ask_here("fingerprint_row", arguments), ask_there("fingerprint_row", arguments)
    if here["hash"] == there["hash"]:
        return None
    at_one_index = here["applied"] == there["applied"]
    if not at_one_index and max(here["written"], there["written"]) > min(here["applied"], there["applied"]):
        return None
    return RowDifference(table, here["key"] or there["key"], here["row"], there["row"])


def row_differences(
    ask_here: Ask, ask_there: Ask, table: str, is_late: Callable[[], bool] = lambda: False
) -> list[RowDifference]:
    """The first rows of a table that differ between two nodes. `is_late` ends the search."""
    found: list[RowDifference] = []
    after = None
    while not is_late():
        there = ask_there("fingerprint_chunk", {"table": table, "after": after})
        limits = {"table": table, "after": after, "upto": there["last"]}
        if ask_here("fingerprint_sum", limits) != there["sum"]:
            for key in _differing_keys(ask_here("fingerprint_hashes", limits), ask_there("fingerprint_hashes", limits)):
                difference = row_difference(ask_here, ask_there, table, key)
                if difference is not None:
                    found.append(difference)
                if len(found) == MAX_ROWS or is_late():
                    return found
        after = there["last"]
        if after is None:
            break
    return found


def _differing_keys(ours: list[tuple[list[Any], bytes]], theirs: list[tuple[list[Any], bytes]]) -> list[list[Any]]:
    here, there = ({msgspec.msgpack.encode(key): hashed for key, hashed in hashes} for hashes in (ours, theirs))
    keys = [key for key in here.keys() | there.keys() if here.get(key) != there.get(key)]
    return [msgspec.msgpack.decode(key) for key in sorted(keys)]


# Describing a divergence

BY_HAND: Final = "not by an entry"
_KINDS: Final = {TRANSACTION: "transaction", SCHEMA: "schema"}
LIKELY_CAUSE: Final = (
    "by hand or, on SQLite, by a process that runs with Django's own ENGINE, as when a uwsgi.ini or a service file "
    "sets another DJANGO_SETTINGS_MODULE"
)


class Divergence(msgspec.Struct, frozen=True):
    """Describes how this node's database differs from the majority's. Also sent with the divergence_found signal."""

    node_id: str
    # The first entry after which the database differs. Unless `is_exact` is true, an older entry may be responsible.
    index: int
    is_exact: bool
    # "transaction", "schema", BY_HAND or "unknown".
    cause: str
    tables: list[str]
    rows: list[DifferingRow]
    # The node whose rows were compared, or "" if there was none.
    peer: str

    def __str__(self) -> str:
        at = f"{'since' if self.is_exact else 'since or before'} entry {self.index}"
        if self.cause == BY_HAND:
            by = f"it was modified outside the log ({LIKELY_CAUSE})"
        else:
            by = f"a {self.cause} entry" if self.cause != "unknown" else "by an entry that is no longer known"
        rows = "; ".join(map(str, self.rows))
        where = f"in {', '.join(self.tables)}" if self.tables else "in its result"
        with_peer = f", compared with {self.peer}" if self.peer else ""
        return f"{at}: {by}, {where}{with_peer}{': ' + rows if rows else ''}"


@dataclass(slots=True)
class Diagnoser:
    """Determines the entry and the rows in which this database first differs.

    The node has already stopped serving, so the search has a time limit and may be inconclusive. Not thread-safe.
    """

    _node_id: str
    _history: History
    _reader: TableReader | None  # None if rows cannot be read
    _ask_peer: Callable[[str, str, dict[str, Any]], Any]  # (peer, request, arguments). Raises RaftlogError, OSError
    _peers: list[str]
    # Returns an entry's payload from this node's log, or None if the entry is gone.
    _read_entry: Callable[[int], bytes | None]
    _is_late: Callable[[], bool]

    def _first_difference(self, index: int, peer: str) -> tuple[int, bool]:
        own = self._history
        return first_difference(own.value_at, lambda at: self._fingerprint(peer, at).get("at"), index, own.first_index)

    def overruled_entry(self, differing: int, peer: str) -> int:
        """Return the first entry at which this database differs from `peer`'s if a snapshot may repair it, or else 0.

        That applies to schema entries, and to any entry that succeeded here but failed there (rule: always a result).
        """
        index, is_exact = self._first_difference(differing, peer)
        if not is_exact:
            return 0
        has_failed_there = self._fingerprint(peer, index).get("failed") and not self._history.has_failed_at(index)
        return index if has_failed_there or self._kind_of(index) == "schema" else 0

    def since(self, differing: int, peer: str) -> Divergence:
        """Diagnose a running hash that differs from that of `peer` and the majority at index `differing`."""
        index, is_exact = self._first_difference(differing, peer)
        if is_exact:
            theirs, mine = self._fingerprint(peer, index).get("differences", {}), self._history.differences_at(index)
            tables = sorted(table for table in mine.keys() | theirs.keys() if mine.get(table) != theirs.get(table))
        else:
            tables = self._all_tables()
        if self._is_changed_by_hand(tables):  # the entry only brought the difference to light
            return self._at_or_before(index, BY_HAND, tables, self._rows(tables, peer), peer)
        if not is_exact:
            return self._at_or_before(index, "unknown", [], self._rows(tables, peer), peer)
        return Divergence(self._node_id, index, True, self._kind_of(index), tables, self._rows(tables, peer), peer)

    def refused(self, held: Held, peer: str) -> Divergence:
        """Diagnose an entry that only this node refused, because of a row that differs from what the log produced."""
        before = held.index - 1
        theirs, mine = self._fingerprint(peer, before).get("at"), self._history.value_at(before)
        if theirs is not None and mine is not None and theirs != mine:
            return self.since(before, peer)
        tables = held.cause.table.split(", ")
        row = None
        if held.cause.key is not None and self._reader is not None:
            compare = partial(row_difference, asking(self._reader), table=tables[0], key=list(held.cause.key))
            row = self._asking(peer, compare)
        rows = [row.without_values()] if row else self._rows(tables, peer)
        return self._at_or_before(held.index, BY_HAND, tables, rows, peer)

    def changed_by_hand(self, table: str, index: int) -> Divergence:
        """Diagnose a table that was found, at `index`, to differ from what the log produced."""
        for peer in self._peers:
            if rows := self._rows([table], peer):
                return self._at_or_before(index, BY_HAND, [table], rows, peer)
        return self._at_or_before(index, BY_HAND, [table], [], "")

    def _at_or_before(
        self, index: int, cause: str, tables: list[str], rows: list[DifferingRow], peer: str
    ) -> Divergence:
        """A divergence whose entry is not known. It names the tables of `rows`, or else `tables`."""
        tables = sorted({row.table for row in rows}) or tables
        return Divergence(self._node_id, index, False, cause, tables, rows, peer)

    def _fingerprint(self, peer: str, index: int) -> dict[str, Any]:
        """Return a peer's response about its running hash at `index`, or {} if the peer does not respond."""
        return self._asking(peer, lambda ask: ask("fingerprint", {"index": index})) or {}

    def _all_tables(self) -> list[str]:
        if self._reader is None:
            return []
        with self._reader.snapshot() as snapshot:
            return snapshot.tables()

    def _kind_of(self, index: int) -> str:
        payload = self._read_entry(index)
        return _KINDS.get(payload[0], "unknown") if payload is not None else "unknown"

    def _is_changed_by_hand(self, tables: list[str]) -> bool:
        """Return whether any of the tables fails to match its own checksum."""
        if self._reader is None:
            return False
        with self._reader.snapshot() as snapshot:
            kept = [table for table in snapshot.stored_fingerprints() if table in tables]
        with suppress(ScanEnded):
            return bool(kept) and any(found.is_edit for *_, found in remainders(self._reader, self._check_time, kept))
        return False

    def _check_time(self) -> None:
        if self._is_late():
            raise ScanEnded

    def _rows(self, tables: list[str], peer: str) -> list[DifferingRow]:
        found: list[RowDifference] = []
        if self._reader is None:
            return []
        for table in tables:
            compare = partial(row_differences, asking(self._reader), table=table, is_late=self._is_late)
            found += self._asking(peer, compare) or []
            if len(found) >= MAX_ROWS or self._is_late():
                break
        return [row.without_values() for row in found[:MAX_ROWS]]

    def _asking(self, peer: str, question: Callable[[Ask], Any]) -> Any:
        """Return the result of `question`, which queries a peer, or None if the peer does not respond."""
        try:
            return question(partial(self._ask_peer, peer))
        except (RaftlogError, OSError):
            return None
