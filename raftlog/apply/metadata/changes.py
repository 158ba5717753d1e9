"""Storage of the change feed: what each entry changed, written in the same transaction as the entry.

Each apply transaction that changes anything adds one row to `raftlog_change`, so the feed costs one statement per
batch. `raftlog_changefeed` records the index after which the feed is complete. Both tables are local to this node and
excluded from snapshots and fingerprints.

Snapshots, pruning and periods with the feed disabled leave gaps. The transaction that creates a gap also advances
`began_after`, so that readers notice the gap.

Readers get positions instead of log indexes (positions.py), so that every position of a former cluster lies in a gap.

The feed contains row keys and the names of changed columns, but no values. Readers fetch the values from the row.
"""

from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.apply.administration import dialect_of
from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import DELETE, INSERT, UPDATE, RowChanges
lazy from raftlog.apply.metadata.positions import FEED_SHIFT

# Operations on a table, beside INSERT, UPDATE and DELETE of its rows.
TABLE: Final = 3  # rows changed, but there are too many to list or they have no key
SCHEMA: Final = 4  # the table was created, altered, renamed or dropped
NAMES: Final = {INSERT: "insert", UPDATE: "update", DELETE: "delete", TABLE: "table", SCHEMA: "schema"}

# Above either limit, a transaction or a call records only which tables it changed.
MAX_ROWS: Final = 1_000
MAX_ENTRY_BYTES: Final = 64 << 10
FEW_ROWS: Final = 32  # up to this many rows, the size is not checked

# A larger feed is pruned to half this size, however many entries it has.
MAX_FEED_BYTES: Final = 64 << 20
PRUNE_DIVISOR: Final = 16  # the feed is pruned when it exceeds its bound by 1/16

FEED_TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_change (last_index {key} NOT NULL PRIMARY KEY, changes {bytes} NOT NULL)",
    "CREATE TABLE IF NOT EXISTS raftlog_changefeed (id smallint NOT NULL PRIMARY KEY CHECK (id = 1), "
    "began_after bigint NOT NULL)",
)
# A single statement sees a consistent state of the database on both vendors.
_READ: Final = f"""
WITH newest AS ({{shift}}), s AS (SELECT coalesce(max(shift), 0) AS shift FROM newest)
SELECT a.cluster_id, s.shift, a.applied_index, f.began_after, c.last_index, c.changes
FROM (SELECT cluster_id, applied_index FROM raftlog_appliedindex {CURRENT_ROW}) a
CROSS JOIN s
LEFT JOIN raftlog_changefeed f ON f.id = 1
LEFT JOIN (
    SELECT last_index, changes FROM raftlog_change
    WHERE last_index > %s - (SELECT shift FROM s) ORDER BY last_index LIMIT %s
) c ON 1 = 1
ORDER BY c.last_index"""


class Group(msgspec.Struct, array_like=True, gc=False, omit_defaults=True):
    """The same operation on rows of one table. `columns` are the ones updated, and `keys` the rows' keys as stored."""

    operation: int
    table: str
    columns: list[str]
    keys: list[tuple[Any, ...]]
    call: int = 0  # if a command has made the change, the position of its call in the entry
    key_columns: list[str] = []  # the names for the values of each key. 0.1.0 has not stored them


class EntryChanges(msgspec.Struct, array_like=True, gc=False):
    """The changes of one transaction, or of one call of `command`. `session` is that of the process that made them."""

    index: int
    session: bytes
    command: str
    groups: list[Group]


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(list[EntryChanges])


class ChangeCollector:
    """Collects what one entry changes, in order.

    A collector belongs to one TransactionEntry, and to that entry's thread.
    """

    def __init__(self) -> None:
        self.groups: list[Group] = []  # in the order of the changes. Changes: add(), finish()
        self.rows = 0  # how many rows were added
        self._tables: set[str] = set()  # the ones that add_table() has added
        # end_call() moves the changes of each call here, and resets the fields above.
        self._of_calls: list[Group] = []
        self._call = 0  # the position of the last call that has ended

    def add(
        self, operation: int, table_schema: TableSchema, keys: list[tuple[Any, ...]], columns: Sequence[int] = ()
    ) -> None:
        table = table_schema.name_in_feed
        if self.rows > MAX_ROWS:  # finish() will list only the tables
            self.add_table(table, len(keys))
            return
        if table_schema.hidden_key:  # readers can't look up a row by this key
            operation, keys, columns = TABLE, [], ()
        names = [table_schema.columns[position] for position in columns] if columns else []
        self.rows += len(keys)
        if self.groups:  # most entries change one row
            last = self.groups[-1]
            if last.operation == operation and last.table == table and last.columns == names:
                last.keys += keys
                return
        key_columns = [table_schema.columns[position] for position in table_schema.key] if keys else []
        self.groups.append(Group(operation, table, names, keys, key_columns=key_columns))

    def add_table(self, table: str, rows: int) -> None:
        """Add a change of rows whose keys are not listed."""
        self.rows += rows
        if table not in self._tables:
            self._tables.add(table)
            self.groups.append(Group(TABLE, table, [], []))

    def update(
        self,
        table_schema: TableSchema,
        old_keys: list[tuple[Any, ...]],
        new_keys: list[tuple[Any, ...]],
        columns: Sequence[int],
    ) -> None:
        """Add updates of `columns`. A change of the key counts as a delete and an insert."""
        if old_keys == new_keys:
            self.add(UPDATE, table_schema, list(old_keys), columns)
            return
        for old_key, new_key in zip(old_keys, new_keys, strict=True):
            if old_key == new_key:
                self.add(UPDATE, table_schema, [old_key], columns)
            else:
                self.add(DELETE, table_schema, [old_key])
                self.add(INSERT, table_schema, [new_key])

    def captured(self, table_schema: TableSchema, changes: RowChanges) -> None:
        """Add the keys of a table's captured row changes and, for an UPDATE, the columns that changed."""
        if changes.operation != UPDATE:
            self.add(changes.operation, table_schema, table_schema.keys_of(changes.old or changes.new))
            return
        for columns, old, new in changes.runs(changes.changed_columns()):
            if columns:
                self.update(table_schema, table_schema.keys_of(old), table_schema.keys_of(new), columns)

    def end_call(self, position: int) -> None:
        """Attribute the changes since the last call to the one at this position."""
        self._of_calls += [msgspec.structs.replace(group, call=position) for group in self._summarized()]
        self.groups, self.rows, self._tables = [], 0, set()
        self._call = position

    def finish(self, altered: Collection[str]) -> list[Group]:
        """Return the collected changes. `altered` names the tables whose schema the entry changed."""
        if altered:
            self.groups.extend(Group(SCHEMA, table, [], []) for table in sorted(altered))
        if not (self._of_calls or self._call):
            return self._summarized()
        self.end_call(self._call)  # a call that changes the schema is the last of its group
        return self._of_calls

    def _summarized(self) -> list[Group]:
        if self.rows > MAX_ROWS or (self.rows > FEW_ROWS and len(_encode(self.groups)) > MAX_ENTRY_BYTES):
            # Record only which tables changed.
            changed = dict.fromkeys((SCHEMA if each.operation == SCHEMA else TABLE, each.table) for each in self.groups)
            return [Group(operation, table, [], []) for operation, table in changed]
        return self.groups


class FeedWriter:
    """Writes the feed of one database. Only the apply thread uses it, so no lock is needed.

    `bound` is roughly how many entries the feed retains. 0 disables the feed.
    """

    def __init__(self, bound: int) -> None:
        self.bound = bound
        self._bytes = 0  # approximate size of raftlog_change, ignoring rollbacks. Changes: write(), _count()
        self._prune_at = 0  # the index at which the feed is pruned next. Changes: _count()

    def begin(self, connection: BaseDatabaseWrapper, applied_index: int) -> None:
        """Continue the feed of the database, or begin one after `applied_index`. Opens a transaction.

        With a bound of 0 the feed is off, and the old rows are removed.
        """
        with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
            for statement in FEED_TABLES:
                cursor.execute(statement.format(**dialect_of(connection.vendor)))
            if not self.bound:
                cursor.execute("DELETE FROM raftlog_changefeed")
                cursor.execute("DELETE FROM raftlog_change")
                return
            cursor.execute("SELECT count(*) FROM raftlog_changefeed")
            if not cursor.fetchone()[0]:
                self.restart(cursor, applied_index)
            self._count(cursor, applied_index)

    def restart(self, cursor: Any, index: int) -> None:
        """Empty the feed in the caller's transaction, because the entries after `index` do not follow from the feed."""
        if self.bound:
            cursor.execute("DELETE FROM raftlog_changefeed")
            cursor.execute("DELETE FROM raftlog_change")
            cursor.execute("INSERT INTO raftlog_changefeed VALUES (1, %s)", [index])

    def write(self, cursor: Any, last_index: int, entries: Sequence[EntryChanges]) -> None:
        """Add the changes of an apply transaction that ends at entry `last_index`, pruning the feed if necessary."""
        if not entries or not self.bound:
            return
        changes = _encode(entries)
        self._bytes += len(changes)
        if last_index >= self._prune_at or self._bytes > MAX_FEED_BYTES:
            self._prune(cursor, last_index)
            self._bytes += len(changes)
        cursor.execute("INSERT INTO raftlog_change VALUES (%s, %s)", (last_index, changes))

    def _prune(self, cursor: Any, last_index: int) -> None:
        upto = last_index - self.bound
        if self._bytes > MAX_FEED_BYTES:
            upto = max(upto, self._index_at_half_size(cursor))
        cursor.execute("SELECT max(last_index) FROM raftlog_change WHERE last_index <= %s", [upto])
        (last_pruned,) = cursor.fetchone()
        if last_pruned is not None:
            cursor.execute("UPDATE raftlog_changefeed SET began_after = %s", [last_pruned])
            cursor.execute("DELETE FROM raftlog_change WHERE last_index <= %s", [last_pruned])
        self._count(cursor, last_index)

    def _index_at_half_size(self, cursor: Any) -> int:
        cursor.execute("SELECT last_index, length(changes) FROM raftlog_change ORDER BY last_index DESC")
        total = 0
        for last_index, size in cursor.fetchall():
            total += size
            if total > MAX_FEED_BYTES // 2:
                return int(last_index)
        return 0

    def _count(self, cursor: Any, last_index: int) -> None:
        cursor.execute("SELECT coalesce(sum(length(changes)), 0) FROM raftlog_change")
        self._bytes = int(cursor.fetchone()[0])
        self._prune_at = last_index + max(self.bound // PRUNE_DIVISOR, 1)


class Stretch(NamedTuple):
    """A section of the feed, with all changes up to the index `upto`.

    The feed is complete after the index `began_after`, which is None if there is no feed. All indexes are those that
    readers get, which differ from the log's after a restore, a recovery or an adoption.
    """

    cluster_id: str
    applied_index: int
    began_after: int | None
    upto: int
    entries: list[EntryChanges]


def read_feed(connection: BaseDatabaseWrapper, after: int, limit: int) -> Stretch:
    """Return the changes after index `after` in log order, from at most `limit` apply transactions.

    Raises Django's database errors if the database doesn't exist or never belonged to a node.
    """
    with connection.cursor() as cursor:
        cursor.execute(_READ.format(shift=FEED_SHIFT), [after, limit])
        rows = cursor.fetchall()
    cluster_id, shift, applied_index, began_after = rows[0][:4] if rows else ("", 0, 0, None)
    found = [(last_index, changes) for *_, last_index, changes in rows if last_index is not None]
    entries = [entry for _, changes in found for entry in _decoder.decode(bytes(changes))]
    for entry in entries:
        entry.index += shift
    upto = found[-1][0] if len(found) == limit else applied_index
    return Stretch(
        cluster_id,
        applied_index + shift,
        None if began_after is None else began_after + shift,
        upto + shift,
        [entry for entry in entries if entry.index > after],
    )
