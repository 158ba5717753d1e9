"""A row that is only added is not tried first: `create()` proposes it as it is. Both vendors share this part.

Other statements run on this host, are captured and taken back, and then travel. For new rows that would cost more than
all the rest. Here the values that the database will store are known before any SQL runs. Where they are not certain,
the INSERT goes the ordinary way. So does a row that the log refuses: then the error comes from where Django expects it.

The connection's thread runs this. Rule: insert fast path.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import cycle
from typing import Any, Final

from django.db.models import AutoField, BigAutoField, BinaryField, SmallAutoField

from raftlog.backends.overrides import InsertsWithKeys
from raftlog.backends.transaction import BaseTransaction
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.table_schema import TableSchema
from raftlog.state_machine.transactions.write_set import FAST_INSERT, FORMAT, Inserts, WriteSet, encode_write_set

_PLAIN_KEYS: Final = (AutoField, BigAutoField, SmallAutoField)  # a subclass may convert its values


class Uncertain(Exception):
    """The database may refuse the row, or store another value than the one that was given."""


def propose_rows(transaction: BaseTransaction, base: int, table_schema: TableSchema, images: list[list[Any]]) -> bool:
    """Propose new rows as an entry of their own. False: nothing was done, so go the ordinary way.

    `base`: an entry that was applied before `table_schema` was read. Raises TransactionNotProposed, TransactionOutcomeUnknown.
    """
    write_set = WriteSet(
        FORMAT, base, FAST_INSERT, [(table_schema.name, table_schema.digest)], [Inserts(0, images)], [], []
    )
    body = encode_write_set(write_set)
    if len(body) > transaction.max_bytes:
        return False
    apply_result = transaction.apply_result_of(write_set, body)
    if apply_result.kind is ApplyStatus.UNIQUE_CONFLICT:
        transaction.keys.collided()
    return apply_result.kind is ApplyStatus.APPLIED


def _has_placeholder(field: Any) -> bool:
    """Whether the field writes SQL of its own around its value. The second name is that of Django 6.0."""
    has_one = hasattr(field, "get_placeholder") or hasattr(field, "get_placeholder_sql")
    return has_one and not isinstance(field, BinaryField)


class FastInsertCompiler(InsertsWithKeys):
    """Offers the rows of an INSERT to the vendor's FastInsert, and runs the statement only if that leaves them."""

    # Field -> its values from pre_save(), row by row, for each run of the statement. Changes: _insert_fast().
    _given: dict[Any, Iterator[Any]] | None = None

    def pre_save_val(self, field: Any, obj: Any) -> Any:
        """A second pre_save() may change the value again: it may hash a password, for instance."""
        return next(self._given[field]) if self._given and field in self._given else super().pre_save_val(field, obj)

    def execute_sql(self, returning_fields: Any = None) -> Any:  # type: ignore[override]  # as Django's own
        added = self._insert_fast(returning_fields or ())
        return self.run_sql(returning_fields) if added is None else added

    def run_sql(self, returning_fields: Any) -> Any:
        """The ordinary way."""
        return super().execute_sql(returning_fields)

    def _insert_fast(self, returning_fields: Sequence[Any]) -> list[tuple[Any, ...]] | None:
        """The result of execute_sql() for untried rows. None: nothing was done."""
        query: Any = self.query
        connection = self.connection
        # DEBUG, assertNumQueries() and wrappers of the project want to see a statement.
        if query.raw or query.on_conflict is not None or connection.queries_logged or connection.execute_wrappers:
            return None
        meta = query.get_meta()
        if type(meta.auto_field) not in _PLAIN_KEYS or meta.auto_field in query.fields:
            return None
        if list(returning_fields) not in ([], [meta.auto_field]) or any(map(_has_placeholder, query.fields)):
            return None
        connection.validate_thread_sharing()
        connection.validate_no_broken_transaction()
        connection.close_if_health_check_failed()
        connection.ensure_connection()
        with connection.wrap_database_errors:
            untried = connection.connection.interceptor.fast_insert
            if not untried.takes(meta.db_table, len(query.objs)):
                return None
            given = [[(field, field.pre_save(obj, add=True)) for field in query.fields] for obj in query.objs]
            rows = [{field.column: self.prepare_value(field, value) for field, value in row} for row in given]
            keys = untried.add(meta.db_table, rows)
        if keys is None:
            self._given = {field: cycle([row[at][1] for row in given]) for at, field in enumerate(query.fields)}
            return None
        return list(zip(keys)) if returning_fields else []
