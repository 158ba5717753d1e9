"""Checks after a run: the ledger of commands, the databases, the logs and the histories."""

import hashlib
import itertools
import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from raftlog.apply.transactions.table_schema import NODE_LOCAL_TABLES
from raftlog.exceptions.storage import StorageError
from raftlog.raft.log.storage import open_storage
from raftlog.utils import clock
from tests.checkers.history import Operation
from tests.checkers.linearizability import Counterexample, check
from tests.checkers.models import KeyValueMap
from tests.torture import records
from tests.torture.records import Call, frozen, operations

SHOWN: Final = 10  # the number of examples for one kind of mistake
STABLE_WITHIN: Final = 60.0  # seconds
MAX_CONFIGURATIONS: Final = 500_000  # the limit of the search for each key


class TortureMap(KeyValueMap):
    """The map of the torture site. The foreign key of a note counts as the operation `exists() -> bool`."""

    def step(self, state: Any, operation: Operation) -> tuple[bool, Any]:
        if operation.action == "exists":
            return operation.is_unknown or operation.output == (state is not None), state
        return super().step(state, operation)

    def is_read(self, operation: Operation) -> bool:
        return operation.action == "exists" or super().is_read(operation)


@dataclass
class Ledger:
    """The commands of a run, compared with the ledger. The lists have texts that name commands."""

    what: str = "commands"
    acknowledged: int = 0
    lost: list[str] = field(default_factory=list)
    doubled: list[str] = field(default_factory=list)
    misplaced: list[str] = field(default_factory=list)
    # Commands in the ledger whose callers were told that they had no effect.
    unwanted: list[str] = field(default_factory=list)
    # The number of commands with an unknown outcome that were applied.
    unknown_applied: int = 0
    unknown_not_applied: int = 0

    def problems(self) -> list[str]:
        found = []
        for title, examples in (
            ("acknowledged, but not applied", self.lost),
            ("applied more than once", self.doubled),
            ("acknowledged with the index of another entry", self.misplaced),
            ("applied, though answered as without effect", self.unwanted),
        ):
            if examples:
                shown = "; ".join(examples[:SHOWN])
                found.append(f"{len(examples)} {self.what} were {title}: {shown}")
        return found


def check_ledger(calls: Iterable[Call], database: Path) -> Ledger:
    """Compare the callers' answers with the ledger in the database."""
    entries: dict[str, list[int]] = defaultdict(list)
    with open_database(database) as connection:
        for reference, line in connection.execute("SELECT reference, id FROM torture_entry ORDER BY id"):
            entries[reference].append(line)
    calls = list(calls)
    answered_with = {call.called.reference: call.ended.index for call in calls if call.ended and call.ended.index}
    in_order = [(reference, answered_with[reference]) for reference in entries if reference in answered_with]
    ledger = ledger_of(calls, entries)
    for (earlier, its_index), (reference, index) in itertools.pairwise(in_order):
        if index < its_index:
            ledger.misplaced.append(f"{reference}: answered with {index}, but follows {earlier} of entry {its_index}")
    return ledger


def ledger_of(calls: Iterable[Call], entries: dict[str, list[int]], what: str = "commands") -> Ledger:
    """Compare calls with the ledger. `entries` maps each reference to its places there."""
    ledger = Ledger(what)
    for call in calls:
        if call.called.reference:
            _check_call(ledger, call, entries.pop(call.called.reference, []))
    ledger.unwanted.extend(f"{reference}, which nobody proposed, at {at}" for reference, at in entries.items())
    return ledger


def _check_call(ledger: Ledger, call: Call, at: list[int]) -> None:
    called, end = call.called, call.end
    name = f"{called.reference} ({called.action} {called.key})"
    if len(at) > 1:
        ledger.doubled.append(f"{name} at lines {', '.join(map(str, at))}")
    if end == records.APPLIED and call.ended is not None:
        ledger.acknowledged += 1
        if not at:
            ledger.lost.append(f"{name} at index {call.ended.index}")
    elif end == records.UNANSWERED:
        if at and called.action == "withdraw":
            ledger.unwanted.append(f"{name} at line {at[0]}")
        elif at:
            ledger.unknown_applied += 1
        else:
            ledger.unknown_not_applied += 1
    elif at:
        ledger.unwanted.append(f"{name} ({end}) at line {at[0]}")


# Databases


def compare_databases(databases: Mapping[str, Path]) -> tuple[list[str], int]:
    """Wait until all databases are at one applied index. Returns (differences, that index)."""
    deadline = clock.monotonic() + STABLE_WITHIN
    while True:
        dumps = {name: _dump(path) for name, path in databases.items()}
        applied = {name: index for name, (index, _) in dumps.items()}
        if len(set(applied.values())) == 1:
            break
        if clock.monotonic() >= deadline:
            return [f"the databases are at different entries after {STABLE_WITHIN:g} s: {applied}"], 0
        clock.sleep(0.5)
    names = list(dumps)
    first = dumps[names[0]][1]
    found = []
    for name in names[1:]:
        tables = dumps[name][1]
        for table in sorted(first.keys() | tables.keys()):
            if first.get(table) != tables.get(table):
                found.append(_difference(table, names[0], databases[names[0]], name, databases[name]))
    return found, applied[names[0]]


def _dump(path: Path) -> tuple[int, dict[str, str]]:
    """(applied index, a hash of each table's rows)."""
    with open_database(path) as connection:
        connection.execute("BEGIN")
        applied = connection.execute("SELECT applied_index FROM raftlog_appliedindex").fetchone()
        hashes = {}
        for table in _tables(connection):
            digest = hashlib.blake2b(digest_size=16)
            for row in connection.execute(_all_rows(connection, table)):
                digest.update(repr(row).encode())
            hashes[table] = digest.hexdigest()
        connection.execute("COMMIT")
    return (applied[0] if applied else 0), hashes


def _tables(connection: sqlite3.Connection) -> list[str]:
    """The tables that must be equal on every node. One is sqlite_sequence, with the counters of auto-increment keys."""
    rows = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite_stat%'")
    return sorted(name for (name,) in rows if name not in NODE_LOCAL_TABLES)


def _all_rows(connection: sqlite3.Connection, table: str) -> str:
    columns = [row[1] for row in connection.execute(f'PRAGMA table_info("{table}")')]
    return f'SELECT * FROM "{table}" ORDER BY {", ".join(f"{chr(34)}{column}{chr(34)}" for column in columns)}'


def _difference(table: str, first: str, first_path: Path, other: str, other_path: Path) -> str:
    rows = []
    for path in (first_path, other_path):
        with open_database(path) as connection:
            exists = table in _tables(connection)
            rows.append(set(connection.execute(_all_rows(connection, table))) if exists else set())
    only_first, only_other = (sorted(map(repr, a - b)) for a, b in (rows, reversed(rows)))
    return (
        f"table {table} differs: {len(only_first)} rows are only on {first} ({'; '.join(only_first[:SHOWN])}), "
        f"{len(only_other)} only on {other} ({'; '.join(only_other[:SHOWN])})"
    )


class open_database:
    """A connection that is closed at the end of the block; rw, because reading WAL files may need to make -shm."""

    def __init__(self, path: Path) -> None:
        self._connection = sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True, isolation_level=None, timeout=30)

    def __enter__(self) -> sqlite3.Connection:
        return self._connection

    def __exit__(self, *exc_info: object) -> None:
        self._connection.close()


# Logs


def compare_logs(directories: Mapping[str, Path], last_index: int) -> tuple[list[str], int]:
    """Compare the entries up to `last_index`, after the nodes' end. Returns (differences, number of entries).

    A log may begin later than the others, because a clock that is years ahead makes its entries due for compaction.
    """
    found: list[str] = []
    hashes: dict[str, dict[int, bytes]] = {}
    for name, directory in directories.items():
        try:
            hashes[name], ends_at = _entry_hashes(name, directory, last_index)
        except StorageError as error:
            found.append(f"the log of {name} cannot be read: {type(error).__name__}: {error}")
            continue
        if ends_at < last_index:
            found.append(f"the log of {name} ends at entry {ends_at}, though it has applied {last_index}")
    for (one, first), (another, other) in itertools.combinations(hashes.items(), 2):
        if differing := [index for index in first if other.get(index, first[index]) != first[index]]:
            found.append(f"entry {differing[0]} of the log differs between {one} and {another}")
    return found, min(map(len, hashes.values()), default=0)


def _entry_hashes(name: str, directory: Path, last_index: int) -> tuple[dict[int, bytes], int]:
    """Return index -> hash, and the log's last index."""
    storage = open_storage(directory, node_id=name)
    try:
        log, entries, index = storage.log, {}, storage.log.first_index
        while index <= min(last_index, log.last_index):
            batch = log.read(index, min(last_index, log.last_index), 4 << 20)
            terms = itertools.chain.from_iterable(itertools.repeat(run.term, run.count) for run in batch.runs)
            for term, payload in zip(terms, batch.payloads, strict=True):
                entries[index] = hashlib.blake2b(payload, digest_size=8, salt=term.to_bytes(8, "big")).digest()
                index += 1
        return entries, log.last_index
    finally:
        storage.close()


# Histories


@dataclass
class Histories:
    operations: int = 0
    keys: int = 0
    configurations: int = 0
    undecided: list[str] = field(default_factory=list)
    counterexample: Counterexample | None = None

    def problems(self) -> list[str]:
        found = []
        if self.counterexample is not None:
            found.append(f"the history is not linearizable:\n{self.counterexample.text()}")
        if self.undecided:
            keys = ", ".join(self.undecided[:SHOWN])
            found.append(
                f"linearizability was not decided for {len(self.undecided)} keys (the search was given up): {keys}"
            )
        return found


def check_histories(calls: Iterable[Call], database: Path, at: float) -> Histories:
    """Check the history of all calls. It ends with reads of every key from the final database, `at` a later time."""
    with open_database(database) as connection:
        final = {
            key: frozen(json.loads(value)) for key, value in connection.execute("SELECT key, value FROM torture_pair")
        }
        final.update(connection.execute("SELECT name, reference FROM torture_claim"))
    history = list(operations(calls))
    keys = {operation.key for operation in history} | final.keys()
    history.extend(Operation("final", "get", None, key, at, at, final.get(key)) for key in keys)
    result = check(history, TortureMap(), MAX_CONFIGURATIONS)
    return Histories(
        result.operations,
        result.partitions,
        result.configurations,
        [str(key) for key in result.undecided],
        result.counterexample,
    )
