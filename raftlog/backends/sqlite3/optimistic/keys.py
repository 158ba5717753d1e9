"""Auto-increment keys for transactions that run optimistically (rule: keys in order).

A transaction that holds the cluster's write lock lets SQLite assign its keys. Concurrent ones would all get the same
key that way, so the ORM allocates theirs from the leader's sequence instead.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.write_set import Inserts, KeyOrigin
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.apply.certify import check_keys_in_order
from raftlog.backends.sqlite3.tables.counters import LAST_KEY, counter_of, first_free_key
from raftlog.client.transaction_log import TransactionLog
from raftlog.raft.coordinator.messages import KeyRequest


@dataclass
class _Allocated:
    """The keys for one table. `term` is 0 if they come from several leaders."""

    base: int
    term: int
    keys: set[int] = field(default_factory=set)


class PreparedRequest(NamedTuple):
    key_request: KeyRequest
    base: int  # the applied index at which the table's counter was read


class TransactionKeys:
    """The keys that one transaction has allocated. Callers are inside the transaction's internal()."""

    def __init__(self, applier: TransactionApplier) -> None:
        self._applier = applier
        self.tables: dict[str, _Allocated] = {}

    def request(self, table: str, count: int) -> PreparedRequest | None:
        """Return a request for `count` keys, or None if the table has no counter or is running out of keys."""
        applier = self._applier
        # Read the index first, so that any change of the counter that is missed here has a higher index.
        base = applier.applied_index
        applier.schema.refresh()
        table_schema = applier.schema.find(table)
        if table_schema is None or not table_schema.autoincrement:
            return None
        counter = first_free_key(applier.cursor, table_schema) - 1
        if counter + count > LAST_KEY // 2:  # leave the last keys to SQLite, which raises its own error
            return None
        epoch = applier.versions.table(table_schema.name).schema_changed
        return PreparedRequest(KeyRequest(table_schema.name, count, counter, epoch), base)

    def allocate(self, log: TransactionLog, key_request: KeyRequest, base: int) -> list[int]:
        """Wait for the leader. This does not use SQLite. Raises TransactionNotProposed."""
        first, term = log.allocate_keys(key_request)
        allocated = self.tables.setdefault(key_request.table, _Allocated(base, term))
        if term != allocated.term:
            allocated.term = 0
        keys = list(range(first, first + key_request.count))
        allocated.keys.update(keys)
        return keys

    def check(self) -> None:
        """Raise Refused if the keys are no longer valid, before INSERT OR IGNORE can mistake one for a duplicate."""
        applier = self._applier
        for table, allocated in self.tables.items():
            if allocated.base != applier.applied_index:
                origin = KeyOrigin(table, min(allocated.keys), allocated.base, allocated.term)
                check_keys_in_order(applier.versions, origin, lambda name: counter_of(applier.cursor, name))

    def origins(self, builder: StepBuilder) -> tuple[list[KeyOrigin], set[str]]:
        """Return the origins of the allocated keys in the steps, and the tables in which other keys were inserted."""
        with_other_keys: set[str] = set()
        lowest: dict[str, int] = {}  # of the allocated keys in use
        for name, keys in self._inserted_keys(builder):
            allocated_keys = keys & self.tables[name].keys if name in self.tables else set()
            if allocated_keys:
                lowest[name] = min(lowest.get(name, LAST_KEY), *allocated_keys)
            if allocated_keys != keys:
                with_other_keys.add(name)
        origins = [
            KeyOrigin(name, lowest[name], allocated.base, 0 if name in with_other_keys else allocated.term)
            for name, allocated in self.tables.items()
            if name in lowest
        ]
        return origins, with_other_keys

    def _inserted_keys(self, builder: StepBuilder) -> Iterator[tuple[str, set[int]]]:
        """Yield the table and the keys of each step that inserts into a table with AUTOINCREMENT."""
        for step in builder.all_steps():
            if type(step) is not Inserts:
                continue
            name, _ = builder.tables[step.table]
            table_schema = self._applier.schema.find(name)
            if table_schema is not None and table_schema.autoincrement:
                position = table_schema.positions[table_schema.autoincrement]
                yield name, {row[position] for row in step.rows}

    def tables_of_unallocated(self, keys: Iterable[tuple[str, int]]) -> set[str]:
        """Return the tables of the keys that were not allocated. Such a key depends on the whole table, like a read."""
        return {name for name, key in keys if name not in self.tables or key not in self.tables[name].keys}
