"""Runs the queued commands on the primary, one transaction each, in log order (rule: queued commands).

If every host ran them, they would get other values from sequences than the primary, and would have to ignore the locks
of its transactions.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from django.db import Error as DatabaseError
from django.db import connections, transaction
from psycopg.errors import SerializationFailure

from raftlog.apply.applying import applying
from raftlog.apply.batch import Entry, after_commit
from raftlog.apply.connection import INCOMPLETE_CHANGES, refuse_close_in_commands
from raftlog.apply.failures import Blame, blame, lacks_schema
from raftlog.apply.metadata.sessions import Result
from raftlog.apply.transactions.write_set import CommandResult
from raftlog.backends.postgresql.apply import queued_commands
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.primary.supervisor import PrimarySupervisor
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.client.retry import retry
from raftlog.client.server_log import ServerLog
from raftlog.commands import runner
from raftlog.commands.context import CommandContext
from raftlog.commands.failures import report_failure
from raftlog.commands.registry import Registry, registry
from raftlog.conf import Settings
from raftlog.exceptions import ApplyStopped, NodeCannotApply, RaftlogError
from raftlog.exceptions.database import NotReplicable, TransactionTooLarge
from raftlog.raft.consensus.entries import HEADER_BYTES
from raftlog.raft.server.component import Component
from raftlog.raft.server.ports import FAILED
from raftlog.raft.server.server import RaftServer
from raftlog.utils import staleness
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

RETRY_INTERVAL: Final = 0.2  # seconds
OPTIMISTIC_ATTEMPTS: Final = 5  # of a command that conflicts with transactions, before it locks all tables
# After a second, PostgreSQL looks for a deadlock and may abort an application's transaction, so this times out first.
_LOCK: Final = "SET LOCAL lock_timeout = 500; LOCK {} IN EXCLUSIVE MODE; SET LOCAL lock_timeout = 0"


class CommandRunner(Component):
    """Only the `commands` thread uses the fields. Any thread may call wake()."""

    def __init__(self, settings: Settings, service: RaftServer, supervisor: PrimarySupervisor) -> None:
        super().__init__(settings.node_id, service.died)
        self._alias = settings.database
        self._service = service
        self._supervisor = supervisor
        self._log = ServerLog(service, settings.proposal_timeout)
        self.add_thread("commands", self._main)

    def _main(self, set_status: Callable[[str], None]) -> None:
        connection: Any = connections[self._alias]
        while not self.stopping.is_set():
            try:
                self._run_queue(connection, set_status)
            except ApplyStopped as error:
                self._service.stop_serving(str(error), NodeCannotApply)
                self.stopping.wait()
            except (DatabaseError, RaftlogError) as error:
                text = "a command will be run again: %s"
                logger.info(text, error, extra=log_fields("apply_held_up", about="command", reason=str(error)))
                connection.close()
                self.stopping.wait(RETRY_INTERVAL)
                continue
            set_status("waiting for commands")
            self.wait_for_work()
        connection.close()

    def _run_queue(self, connection: Any, set_status: Callable[[str], None]) -> None:
        """Run the queued commands in order until none is left, another host is the primary, or the node stops."""
        while self._supervisor.is_primary and not self.stopping.is_set():
            entries = self._queued(connection)
            if not entries:
                return
            for entry in entries:
                set_status(f"running the command of entry {entry.index}")
                _run_until_committed(connection, entry)

    @staleness.local_reads()
    def _queued(self, connection: Any) -> list[Entry]:
        with connection.cursor() as cursor:
            local_transaction: Transaction = connection.local_transaction
            if local_transaction.unblocker is None:  # the connection is new
                local_transaction.log = self._log
                local_transaction.router.log = self._log
                # An application's transaction must not hold up the commands that renew the locks of contrib.locks.
                local_transaction.unblocker = Unblocker(local_transaction.connection, exempts_readers=False)
                local_transaction.unblocker.start()
            cursor.execute(queued_commands.select_oldest(local_transaction.local.schema.project_schema))
            return [Entry(index, term, log_time, bytes(payload)) for index, term, log_time, payload in cursor]


def _run_until_committed(connection: Any, entry: Entry) -> None:
    retry(
        lambda attempt: run_queued(connection, entry, registry, locks_tables=attempt > OPTIMISTIC_ATTEMPTS),
        lambda _, conflict: isinstance(conflict.__cause__, SerializationFailure),
    )


def run_queued(connection: Any, entry: Entry, commands: Registry, *, locks_tables: bool = False) -> None:
    """Commit a command's changes together with its result, or else its failure.

    It runs at REPEATABLE READ, so that it cannot overwrite a change that it has not seen. With `locks_tables`, no
    transaction can make such a change meanwhile.

    Raises ApplyStopped if this node cannot run it, and database errors after which it should be run again.
    """
    command, body = runner.find_command(commands, entry)
    context = CommandContext(index=entry.index, term=entry.term, log_time=entry.log_time, command=command.name)
    hooks: list[Callable[[], Any]] = []

    def run_command() -> Result:
        # A command that closes its connection would look like an outage, and be retried forever.
        for owner in (connection, connection.connection):
            refuse_close_in_commands(owner)
        applying.command = context
        try:
            result = runner.run(connection.alias, command, context, body)
        finally:
            applying.command = None
        if connection.needs_rollback or connection.connection.info.transaction_status.name == "INERROR":
            raise transaction.TransactionManagementError(INCOMPLETE_CHANGES)
        hooks[:] = [hook for _, hook, _ in connection.run_on_commit]
        connection.run_on_commit = []
        return result

    def commit(result_of: Callable[[], Result]) -> None:
        with transaction.atomic(using=connection.alias):
            with connection.wrap_database_errors:
                _begin(connection.local_transaction, locks_tables=locks_tables)
            result = result_of()
            header = entry.payload[:HEADER_BYTES]
            connection.local_transaction.current.command_result = CommandResult(header, command.name, *result)

    try:
        commit(run_command)
    except BaseException as error:  # noqa: BLE001  (it is recorded, or raised again)
        failure = _failure(connection, command, entry, error)
        commit(lambda: Result(FAILED, entry.index, report_failure(command, entry.index, failure)))
    else:
        after_commit(entry.index, hooks, [context], lambda: True)


def _begin(local_transaction: Transaction, *, locks_tables: bool) -> None:
    with local_transaction.request():
        schema = local_transaction.local.schema
        tables = ", ".join(map(schema.sql_name, schema.table_names())) if locks_tables else ""
        local_transaction.ensure_open(writes=True, modes="ISOLATION LEVEL REPEATABLE READ, READ WRITE")
        if local_transaction.unblocker is not None:
            local_transaction.unblocker.on_begin()
        if tables:
            local_transaction.execute_internally(_LOCK.format(tables))


def _failure(connection: Any, command: Any, entry: Entry, error: BaseException) -> BaseException:
    """Return the exception to record. Raises it instead if it is not the command's own."""
    at_fault = blame(error, command.raises, connection.Database.Error)
    is_outage = isinstance(error, RaftlogError) and isinstance(error, DatabaseError)
    if at_fault is Blame.INFRASTRUCTURE or (is_outage and not isinstance(error, NotReplicable | TransactionTooLarge)):
        raise error if isinstance(error, DatabaseError) else DatabaseError(f"{type(error).__name__}: {error}")
    if at_fault is Blame.NODE:
        text = f"entry {entry.index}, command {command.name!r}: {type(error).__name__}: {error}"
        raise ApplyStopped(f"{text}. Fix this on this host and restart the node") from error
    if isinstance(error, DatabaseError) and lacks_schema(error):
        return runner.not_migrated(command, error)
    return error
