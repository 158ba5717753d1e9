"""Known bugs of certification-based replication, for the workload on SQLite: as `tests.simulation.known_bugs`.

The changed modules are imported only when a bug is switched on, because they need Django.
"""

from typing import Any
from unittest import mock

from tests.simulation.mutation import Patch, mutation
from tests.simulation.workload import configure_django


@mutation("certification-skipped", "a transaction is applied whatever changed since it ran", workload="sql")
def _certification_skipped() -> list[Patch]:
    configure_django()
    from raftlog.backends.sqlite3.apply import entry as transaction_entry
    from raftlog.backends.sqlite3.apply.entry import TransactionEntry

    def old_images(self: Any, table_schema: Any, rows: list[list[Any]]) -> Any:
        return original(self, table_schema, [[*row[: len(table_schema.key)], b""] for row in rows])

    original = TransactionEntry._old_images
    return [
        (transaction_entry, "check_unchanged_since", lambda *arguments: None),
        (TransactionEntry, "_old_images", old_images),
    ]


@mutation("result-depends-on-batch", "entries are certified by what had changed when their batch began", workload="sql")
def _result_depends_on_batch() -> list[Patch]:
    configure_django()
    from raftlog.apply import state_machine
    from raftlog.backends.sqlite3.apply.entry import TransactionEntry

    # Of the connection's batch under way: positions at its begin.
    begins: dict[int, Any] = {}

    def transact(self: Any, database: Any, *arguments: Any) -> Any:
        begins.clear()
        return original_transact(self, database, *arguments)

    def certify(self: Any) -> None:
        begin = begins.setdefault(id(self.versions), self.versions.savepoint())
        if max(begin.last_data, begin.last_schema) > self.write_set.base:
            original_certify(self)

    original_transact, original_certify = (
        state_machine.DatabaseStateMachine._transact,
        TransactionEntry.certify,
    )
    return [
        (state_machine.DatabaseStateMachine, "_transact", transact),
        (TransactionEntry, "certify", certify),
    ]


@mutation("capture-kept-after-rollback", "a rollback to a savepoint leaves what was captured", workload="sql")
def _capture_kept_after_rollback() -> list[Patch]:
    configure_django()
    from raftlog.backends.sqlite3.transaction.lifecycle import Transaction

    def rollback_to(self: Any, *arguments: Any) -> None:
        with mock.patch.object(self.capture.sink.changes, "truncate"):
            original(self, *arguments)

    original = Transaction._rollback_to
    return [(Transaction, "_rollback_to", rollback_to)]


@mutation("stale-triggers", "triggers stay as they are when the schema has changed", workload="sql")
def _stale_triggers() -> list[Patch]:
    configure_django()
    from raftlog.backends.sqlite3.capture.triggers import Capture

    def drop_if_outdated(self: Capture) -> None:
        self.schema.refresh()

    return [(Capture, "drop_if_outdated", drop_if_outdated)]


@mutation("applied-index-apart", "the applied index is written in a transaction of its own", workload="sql")
def _applied_index_apart() -> list[Patch]:
    configure_django()
    from django.db import transaction

    from raftlog.apply import batch as run
    from raftlog.apply import state_machine
    from raftlog.apply.metadata import applied as apply_metadata

    held: list[tuple[Any, ...]] = []

    def transact(self: Any, database: Any, *arguments: Any) -> Any:
        done = original(self, database, *arguments)
        with transaction.atomic(using=self.alias), database.connection.cursor() as cursor:
            write_applied(cursor, *held.pop())
        return done

    original, write_applied = state_machine.DatabaseStateMachine._transact, apply_metadata.write_applied
    return [
        (state_machine.DatabaseStateMachine, "_transact", transact),
        (run, "write_applied", lambda cursor, *arguments: held.append(arguments)),
    ]


@mutation(
    "key-not-looked-up", "a transaction with an idempotency key does not check whether it was used", workload="sql"
)
def _key_not_looked_up() -> list[Patch]:
    configure_django()
    from raftlog.apply.metadata.tables import IdempotencyKey
    from raftlog.commands.idempotency import idempotency_table, idempotent_transaction

    def close(self: Any) -> None:
        IdempotencyKey.objects.using(self._alias).filter(pk=idempotency_table.row_id(self.scope, self.key)).delete()
        original(self)

    def find(self: Any, *, claims: bool = False) -> bool:
        self._before, self._log_time = None, idempotent_transaction.log_time(self._alias)
        return False

    request = idempotent_transaction.IdempotentRequest
    original = request._close
    return [(request, "_find", find), (request, "_close", close)]
