"""Untried rows that wait for the commit, or for the transaction's first statement (fast_insert.py).

Rows wait only while PostgreSQL has not heard of their transaction. So it has no reads, no savepoints and no settings.
Each check sees the newest state, as an INSERT does. A check in a snapshot would miss a value that was committed since.

The connection's thread runs this, with no lock. Rule: insert fast path.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from raftlog.backends.postgresql.table_schema import Table

Values = tuple[str, tuple[str, ...], tuple[str | None, ...]]  # a table, some columns, and their texts in one row


@dataclass
class Held:
    """The rows of one transaction. Only FastInsert changes the fields."""

    # The applied index before the first row was checked, and the OID of raftlog_appliedindex at that time.
    base: int
    metadata_oid: int
    # The images of each INSERT, in order. Neighbours of one table are joined.
    inserts: list[tuple[Table, list[list[str | None]]]] = field(default_factory=list)
    count: int = 0  # of all images
    # The unique values of these rows, and those of the parents that were found for them.
    taken: set[Values] = field(default_factory=set)
    # Table -> keys that no row had at some moment since `base`. The session may insert into each of these tables.
    free: dict[Table, range] = field(default_factory=dict)

    def add(self, table_schema: Table, images: list[list[str | None]]) -> None:
        if not self.inserts or self.inserts[-1][0] is not table_schema:
            self.inserts.append((table_schema, []))
        self.inserts[-1][1].extend(images)
        self.count += len(images)
