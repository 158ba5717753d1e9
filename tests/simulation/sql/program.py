"""One transaction of an application: statements at random, each recorded with what it gave."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from django.apps.registry import Apps
from django.db import IntegrityError, OperationalError, connections, models, transaction

from raftlog.backends.transaction import State
from raftlog.commands.idempotency.idempotency_table import _signed, lifetime, row_id
from raftlog.commands.idempotency.idempotent_transaction import once
from raftlog.commands.values import codec
from raftlog.conf import current_settings
from raftlog.exceptions.database import (
    DatabaseLocked,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
    WriteLockLost,
)
from raftlog.utils import clock
from tests.simulation.safety import Violation
from tests.simulation.sql.attempt import Attempt, Call, Ending
lazy from tests.simulation.sql.client import SqlClient
lazy from tests.simulation.sql.keys import Used

# Errors that a statement may raise because the schema has changed.
SCHEMA_ERRORS: Final = ("no such", "duplicate column", "already exists", "already another", "has no column")

LONG_PAUSES: Final = (
    0.4,
    1.0,
    4.0,
)  # seconds: beyond the host's hold limit, or the lease of a lock
INSERT_KEY: Final = "INSERT INTO raftlog_idempotencykey VALUES (%s, %s, %s, %s, %s, %s)"


def key_row(keyed: codec.Keyed, log_time: int, result: bytes) -> tuple[Any, ...]:
    """Return the row that records an outcome under an idempotency key, with the result in plain text."""
    digest = _signed(keyed, current_settings().secret_keys[0])
    return row_id("", keyed.key), "", "", digest, log_time + lifetime(), result


class Ticket(models.Model):
    v = models.TextField()

    class Meta:
        apps = Apps()  # not a model of the project in which the simulation runs
        app_label = "simulation"
        db_table = "ticket"

    def __str__(self) -> str:
        return str(self.v)


class RolledBack(Exception):
    """The application rolls its transaction back."""


class Program:
    """Runs in the thread of its worker, through Django's connection to the host's database."""

    def __init__(self, client: SqlClient, rng: random.Random) -> None:
        self.client = client
        self.rng = rng
        self.alias = client.host.alias
        self.connection: Any = connections[self.alias]
        self.attempt = Attempt(client.label, began_at=client.simulation.moment())
        # The entry that all its statements must see.
        self._must_see = client.workload.newest_change()
        # Both count what this program has used, to make the next name and the next token.
        self._savepoints = 0
        self._tokens = 0

    # Whole transactions

    def in_autocommit(self, step: Callable[[Program], None]) -> Attempt:
        """Run the step's statements, each outside of a transaction."""
        self.attempt.in_autocommit = True
        if self.rng.random() < 0.1:
            self.connection.close()
        else:
            self.connection.close_if_unusable_or_obsolete()  # as around a request or a task
        return self._end(lambda: self._guarded(step))

    def in_loop(self, step: Callable[[Program], None]) -> Attempt:
        """Run reads that begin no unit of work, as a worker's endless loop does."""
        self.attempt.in_autocommit = True

        def run() -> None:
            for seconds in self.rng.choices(((0.0,), (0.0, 0.3, 1.0, 1.0), (0.01,) * 8), (2, 1, 2))[0]:
                self.client.process.sleep(seconds)
                self._must_see = self.client.workload.newest_change()
                step(self)

        return self._end(run)

    def together(
        self,
        steps: list[Callable[[Program], None]],
        *,
        remake: bool = False,
        immediate: bool = False,
        used: Used | None = None,
    ) -> Attempt:
        """Run all steps in one transaction, which may be rolled back at its end. With a key it runs only once."""
        if used is not None:
            return self._end(lambda: self._once(steps, used))
        changes_mind = self.rng.random() < 0.04

        def run() -> None:
            self.connection.ensure_connection()
            self.connection.transaction_mode = "IMMEDIATE" if immediate else None
            around = self._editor() if remake else transaction.atomic(using=self.alias)
            with around:
                for step in steps:
                    self._guarded(step)
                    self.pause(0.2)
                if changes_mind:
                    raise RolledBack
                self._note_base()

        return self._end(run)

    def _once(self, steps: list[Callable[[Program], None]], used: Used) -> None:
        self.client.simulation.count("transactions with a key")
        attempt = self.attempt
        attempt.key, self.connection.transaction_mode = used.key, None
        with once(used.name, used.key, self.alias) as request:
            was_repeat = request.is_repeat
            self.execute(f"SELECT count(*) FROM raftlog_idempotencykey WHERE id = '{row_id('', used.key)}'")
            if not request.is_repeat:
                for step in steps:
                    self._guarded(step)
                    self.pause(0.2)
                request.result = attempt.who
                self._note_base()
                recorded_at = max(request._log_time, clock.wall_microseconds())
                row = key_row(request._keyed, recorded_at, codec.encode(attempt.who))
                attempt.calls.append(Call(INSERT_KEY, row, ("count", 1)))
        attempt.told = codec.encode(request.result)
        if request.is_repeat:
            self.client.simulation.count("transactions repeated")
            if not was_repeat:  # another transaction has used the key meanwhile
                raise TransactionConflict("another one with its key was first")

    def _editor(self) -> Any:
        self.attempt.foreign_keys_off = True
        self.editor = self.connection.schema_editor()
        return self.editor

    def _end(self, run: Callable[[], None]) -> Attempt:
        attempt = self.client.attempt = self.attempt
        try:
            run()
            attempt.ending = Ending.APPLIED if attempt.entries else Ending.READ
            attempt.acknowledged_at = self.client.simulation.moment()
        except WriteLockLost as error:
            self._ended(Ending.LOCK_LOST, error)
        except DatabaseLocked as error:
            self._ended(Ending.LOCKED, error)
        except TransactionConflict as error:
            self._ended(Ending.CONFLICT, error)
        except TransactionOutcomeUnknown as error:
            self._ended(Ending.UNKNOWN, error)
        except (TransactionNotProposed, ReadNotConfirmed) as error:
            self._ended(Ending.NOT_PROPOSED, error)
        except IntegrityError as error:
            self._ended(Ending.INTEGRITY, error)
        except RolledBack as error:
            self._ended(Ending.ROLLED_BACK, error)
        except OperationalError as error:
            if not any(words in str(error) for words in SCHEMA_ERRORS):
                raise
            self._ended(Ending.ROLLED_BACK, error)
        return attempt

    def _ended(self, ending: Ending, error: Exception) -> None:
        self.attempt.ending, self.attempt.error = ending, f"{type(error).__name__}: {error}"

    def _note_base(self) -> None:
        if self.connection.connection.transaction.state is not State.DEAD:
            self.attempt.base = self._seen()

    def _seen(self) -> int:
        """The applied index of the state that the last statement saw."""
        local = self.connection.connection.transaction
        if local.state in (State.WRITING, State.PAUSED):
            return int(local.sqlite.base)
        with local.internal():
            return int(local.applier.applied_index) if local.database.tables_exist() else 0

    def _guarded(self, step: Callable[[Program], None]) -> None:
        """A statement that the data refuse has changed nothing: the transaction continues."""
        if self.attempt.in_autocommit:
            step(self)
            return
        try:
            step(self)
        except TransactionConflict:
            raise
        except IntegrityError:
            return

    # Parts of steps

    def execute(self, sql: str, *parameters: Any, inserts_into: str = "") -> list[Any]:
        with (
            self._recorded(Call(sql, parameters, inserts_into=inserts_into)) as call,
            self.connection.cursor() as cursor,
        ):
            cursor.execute(sql, parameters or None)
            if cursor.description is None:
                call.result = ("count", cursor.rowcount)
                return []
            rows: list[Any] = cursor.fetchall()
            call.result = ("rows", repr(rows))
            return rows

    @contextmanager
    def _recorded(self, call: Call) -> Iterator[Call]:
        """Wrap a statement, and check that it was right to give an answer."""
        call.began_at, loss = self.client.simulation.moment(), self.client.process.connection.loss
        self.attempt.calls.append(call)
        try:
            yield call
        except IntegrityError as error:
            if not isinstance(error, TransactionConflict):
                call.result = ("error", "IntegrityError")
                if call.inserts_into == "ticket":
                    raise Violation("no key is used twice", f"{error}:\n{self.attempt.text()}") from error
            raise
        finally:
            if call.result is not None:
                self._check_answer(call, loss)

    def _check_answer(self, call: Call, loss: str) -> None:
        if loss:
            raise Violation("a lost lock is reported", f"a statement ran after {loss}:\n{self.attempt.text()}")
        seen, simulation = self._seen(), self.client.simulation
        if seen < self._must_see and simulation.profile.has_leases and self.attempt.in_autocommit and call.is_query:
            # The missing entries may have changed only other tables. serial.py compares the answer.
            simulation.count("queries by lease on a host that is behind")
            self.client.workload.queries_behind.setdefault(self._must_see, []).append((call, self.attempt))
        elif seen < self._must_see:
            text = f"a statement saw entry {seen}, although {self._must_see} was applied before:\n{self.attempt.text()}"
            raise Violation("no stale read", text)
        simulation.counters["reads past entries without rows"] += seen < self.client.known_commit()

    def insert(self, table: str, rest: str, *parameters: Any) -> None:
        """Insert a row with an auto-increment key, as the ORM does. `rest` has a first parameter for that key."""
        began_at = self.client.simulation.moment()
        (key,) = self.connection.automatic_keys(table, 1) or (None,)
        inserts_into = "" if "ON CONFLICT" in rest else table
        rows = self.execute(f"INSERT INTO {table} {rest} RETURNING id", key, *parameters, inserts_into=inserts_into)
        call = self.attempt.calls[-1]
        # Plain SQLite's counter also counts the upserts that added no row, so the serial run is given the key.
        call.began_at, call.parameters = began_at, (key or (rows[0][0] if rows else None), *parameters)

    def create_ticket(self) -> None:
        def note(execute: Callable[..., Any], sql: str, parameters: Any, *rest: Any) -> Any:
            call.sql, call.parameters = sql, tuple(parameters)
            return execute(sql, parameters, *rest)

        with self._recorded(Call("", inserts_into="ticket")) as call, self.connection.execute_wrapper(note):
            ticket = Ticket(v=self.token())
            ticket.save(using=self.alias)
            call.result = ("rows", repr([(ticket.pk,)]))

    def replay(self, sql: str) -> None:
        """Run a statement in the schema editor. Its entry has the statement, and not the rows of a copied table."""
        self.attempt.calls.append(Call(sql))
        self.editor.execute(sql)

    def savepoint(self, steps: list[Callable[[Program], None]]) -> None:
        """Run the steps in a savepoint, which is kept or rolled back."""
        self._savepoints += 1
        name = f"s{self._savepoints}"
        calls = self.attempt.calls
        first, undo = len(calls), self.rng.random() < 0.5
        calls.append(Call(f"SAVEPOINT {name}"))
        try:
            with transaction.atomic(using=self.alias):
                for step in steps:
                    step(self)
                    self.pause(0.1)
                if undo:
                    raise RolledBack
        except TransactionConflict:
            raise
        except RolledBack, IntegrityError:
            for call in calls[first:]:
                call.inserts_into = ""
            calls.append(Call(f"ROLLBACK TO {name}"))
        calls.append(Call(f"RELEASE {name}"))

    def token(self) -> str:
        self._tokens += 1
        return f"{self.client.label}.{self.client.number}.{self._tokens} "

    def pause(self, probability: float) -> None:
        if self.rng.random() < probability:
            is_long = self.rng.random() < self.client.workload.profile.long_pauses
            is_long &= not self.client.simulation.is_ending
            self.client.process.sleep(self.rng.choice(LONG_PAUSES) if is_long else self.rng.expovariate(1 / 0.02))
            if (raw := self.connection.connection) is not None and raw.transaction.state is State.PAUSED:
                self.client.simulation.count("transactions paused")
