"""Sends the statements of an apply transaction to PostgreSQL in one message (rule: predicted results).

A statement is *deferred* if apply can predict its result. Such a statement is then written to fail if the prediction is
wrong, and the batch is applied again one statement at a time. Any other statement first sends the deferred ones.

The message is a string of EXECUTE statements, because libpq sends the string and skips the results in a single call.
The pipeline mode of the protocol would release the GIL several times for each statement.

This runs in the connection's thread, without a lock.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple, Self

import psycopg
from psycopg.errors import LockNotAvailable, error_from_result
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.rows import tuple_row

from raftlog.apply.failures import is_refusal
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.backends.postgresql.sql.literals import as_literal

MAX_MESSAGE: Final = 1 << 20  # characters, beyond which the deferred statements are sent
MAX_PREPARED: Final = 1_000  # each takes some tens of kilobytes in the server


class Prediction(NamedTuple):
    """The SQL around a statement that causes an error unless the result is as predicted."""

    before: str
    after: str


SUCCEEDS: Final = Prediction("", "")
CHANGES_A_ROW: Final = Prediction(
    "WITH done AS (", " RETURNING 1) SELECT raftlog.mispredicted() FROM done HAVING count(*) <> 1"
)

_PREPARED: Final = r"SELECT name FROM pg_prepared_statements WHERE name LIKE 'raftlog\_%'"


class BatchingCursor(psycopg.Cursor[Any]):
    """The applier's cursor, which sends several statements in one message.

    Outside transaction(), nothing is deferred.
    """

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        super().__init__(connection, row_factory=tuple_row)
        self.defers = False  # whether transaction() is open
        self._deferred: list[str] = []
        self._size = 0
        self._names: dict[tuple[str, Prediction], str] = {}  # of the prepared statements, until deallocate()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run the block in a transaction, and defer its statements until a result is needed or the block ends.

        Raises RetryBatch if a prediction was wrong. Call deallocate() after any exception.
        """
        self.defers = True
        self._deferred = ["BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE"]
        self._size = 0
        try:
            yield
            self._deferred.append("COMMIT")
            self._send()
        finally:
            self.defers = False
            self._deferred = []
            if self.connection.pgconn.transaction_status in (TransactionStatus.INTRANS, TransactionStatus.INERROR):
                with suppress(psycopg.OperationalError):  # the next statement reports a lost connection
                    self.execute("ROLLBACK")

    def defer(self, sql: str, parameters: Sequence[Any], prediction: Prediction = SUCCEEDS) -> None:
        """Run a statement whose result is not needed.

        Only inside transaction() may the statement have a `prediction`.
        """
        if not self.defers:
            assert prediction is SUCCEEDS
            self.execute(sql.encode(), parameters)
            return
        name = self._names.get((sql, prediction)) or self._prepare(sql, len(parameters), prediction)
        arguments = ",".join(map(as_literal, parameters))
        call = f"EXECUTE {name}({arguments})" if parameters else f"EXECUTE {name}"
        self._deferred.append(call)
        self._size += len(call)
        if self._size > MAX_MESSAGE:
            self._send()

    def _prepare(self, sql: str, parameter_count: int, prediction: Prediction) -> str:
        """Defer a PREPARE for the statement, and return the statement's future name."""
        placeholders = tuple(f"${number}" for number in range(1, parameter_count + 1))
        try:
            numbered = sql % placeholders
        except (TypeError, ValueError) as error:
            # The placeholders do not match the parameters. Apply the batch again without deferring, so that psycopg
            # interprets the statement and decides the entry's result.
            raise RetryBatch(Mode.GUARDED) from error
        name = f"raftlog_{len(self._names)}"
        self._names[sql, prediction] = name
        self._deferred.append(f"PREPARE {name} AS {prediction.before}{numbered}{prediction.after}")
        return name

    @property
    def is_full(self) -> bool:
        return len(self._names) > MAX_PREPARED

    def deallocate(self) -> None:
        """Drop the prepared statements, before the schema may change or psycopg may drop them unnoticed."""
        if self._names:
            self._names = {}
            if names := self.execute(_PREPARED).fetchall():
                self.execute("; ".join(f"DEALLOCATE {name}" for (name,) in names).encode())

    def execute(self, *arguments: Any, **options: Any) -> Self:
        if self._deferred:
            self._send()
        return super().execute(*arguments, **options)

    def _send(self) -> None:
        message = ";".join(self._deferred)
        self._deferred = []
        self._size = 0
        encoding = self.connection.info.encoding
        result = self.connection.pgconn.exec_(message.encode(encoding))
        if result.status not in (ExecStatus.COMMAND_OK, ExecStatus.TUPLES_OK):
            error = error_from_result(result, encoding)
            # Any entry of the batch may be the cause. Applying them again, each in a savepoint, shows which.
            if is_refusal(error) or isinstance(error, LockNotAvailable):
                raise RetryBatch(Mode.GUARDED) from error
            raise error if error.sqlstate else psycopg.OperationalError(str(error))


class MetadataCursor:
    """The cursor for raftlog's own tables. It defers all writes, and predicts that a single UPDATE finds its row."""

    rowcount = 1

    def __init__(self, cursor: BatchingCursor) -> None:
        self._cursor = cursor
        self.fetchone = cursor.fetchone
        self.fetchall = cursor.fetchall

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> None:
        if sql.startswith("SELECT"):
            self._cursor.execute(sql, parameters)
        else:
            self._cursor.defer(sql, parameters, CHANGES_A_ROW if sql.startswith("UPDATE") else SUCCEEDS)

    def executemany(self, sql: str, rows: Iterable[Sequence[Any]]) -> None:
        for parameters in rows:
            self._cursor.defer(sql, parameters)
