"""Makes a statement wait for the locks of other hosts (rule: statement locks).

Only the database knows which rows a statement uses. So the statement runs first, inside a savepoint, and the connection
then asks the leader for the locks that it turned out to need. Usually they are free, and nobody has changed the rows
since the statement began. Otherwise the statement is rolled back, waits, and runs again on the newer state.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql import advisory
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import Capture, Mark
from raftlog.backends.postgresql.lock_names import LockNames
from raftlog.backends.postgresql.locking import Locks
from raftlog.backends.postgresql.locking_clauses import Requests, query_for_targets
from raftlog.backends.postgresql.mirror import Mirror
from raftlog.backends.postgresql.table_schema import Schema
from raftlog.backends.postgresql.used_locks import UsedLocks
from raftlog.client.exceptions import retry_error
from raftlog.client.lock_owner import LockStatus
from raftlog.runtime import clock
from raftlog.runtime.lock_modes import Lock, LockMode

MAX_CANCELLED: Final = 3  # times that a statement may block the log, after which it locks its tables
MAX_MIRRORED: Final = 20  # times that the same lock is mirrored in vain, after which the statement waits for it
MAX_OVERTAKEN: Final = 3  # times that a failed statement runs again because its table has changed meanwhile
MIRROR_TIMEOUT: Final = "250ms"  # a statement that waits this long for a mirrored lock is not going to skip it

_OF_OTHER_ROWS: Final = (
    errors.UniqueViolation,
    errors.ExclusionViolation,
    errors.ForeignKeyViolation,
    errors.RestrictViolation,
)


def _follows_row_lock(error: psycopg.Error) -> bool:
    """Other errors come before the row is locked, as that of a CHECK constraint does."""
    is_from_trigger = bool(error.diag.context) and not isinstance(error, psycopg.OperationalError)
    return is_from_trigger or isinstance(error, _OF_OTHER_ROWS)


class Host(Protocol):
    """What StatementLocks needs from the connection's Transaction."""

    applier: TransactionApplier
    locks: Locks
    capture: Capture
    schema: Schema

    def position(self, before: str = "") -> tuple[int, Mark]: ...

    def catch_up(self) -> bool: ...

    def undone(self) -> None: ...

    def die(self, death: Exception) -> None: ...


class Statement(NamedTuple):
    """One statement, as far as locks are concerned."""

    run: Callable[[], object]
    requests: Requests = Requests()
    tables: Callable[[], Iterable[str]] = tuple  # returns the tables that it names
    target: str = ""  # the table that it writes, even if no row matches
    cursor: Any = None  # has the result, if `requests` has sources
    is_deferred: bool = False  # its entry asks for its locks instead
    checks_references: bool = False  # it runs the deferred checks of foreign keys
    text: Callable[[], str] = str  # returns its SQL with the parameters


class _Runs:
    """What the runs of one statement have found out."""

    def __init__(self, advisory_locks: Iterable[Lock]) -> None:
        self.began = clock.monotonic()
        self.advisory_before = frozenset(advisory_locks)
        self.asked: set[Lock] = set()  # the locks that it did not have before
        self.mirrored = Counter[Lock]()  # those that others hold, and how often it has asked for each
        self.awaited: set[Lock] = set()  # those that were busy, and that it would not skip
        self.cancelled = self.overtaken = 0
        self.has_caught_up = False


class StatementLocks:
    """Runs the statements of one connection that may change or lock anything."""

    def __init__(self, transaction: Host, cursor: psycopg.Cursor[Any]) -> None:
        self._transaction = transaction
        self._cursor = cursor
        self._locks = transaction.locks
        self.names = LockNames(cursor, transaction.schema)
        self.used = UsedLocks(cursor, transaction.schema, self.names)
        self.mirror = Mirror(cursor.connection)
        self._released = advisory.reported_unlocks(cursor.connection)  # by the current run

    def run(self, statement: Statement) -> None:
        """Run the statement in the open transaction, as often as it takes to hold all locks of its last run."""
        runs = _Runs(self._locks.advisory)
        if statement.requests.shares_keys:  # most updates do not conflict with that mode, so no grant would be stale
            self._transaction.catch_up()
        try:
            if statement.requests.locks_tables and not statement.requests.may_not_wait:
                self._queue_for_tables(statement, runs)
            while not self._run_once(statement, runs):
                pass
        except BaseException:
            self._locks.release(runs.asked)
            raise
        finally:
            self.names.rows.clear()

    @contextmanager
    def once(self, tables: Iterable[str]) -> Iterator[None]:
        """Wrap a COPY into these tables. Only the application has its data, so it cannot run again."""
        locks, runs, wanted = self._locks, _Runs(()), dict[Lock, None]()
        if missing := self._ask([Lock(name, "", LockMode.ROW_EXCLUSIVE) for name in tables], runs):
            locks.wait(missing)
        base, mark = self._transaction.position()
        self._released.clear()
        yield
        if self.used.of_all_code().is_advisory:
            self._take_advisory(base)
        changes = self._transaction.capture.between(mark, self._transaction.position()[1])
        locks.collect(self.names.of_changes(changes, locks.crowded), wanted)
        self.names.rows.clear()
        if missing := self._ask(wanted, runs):  # if a value is busy, only one of the two transactions will commit
            locks.owner.try_lock(missing, base, queue=False)

    def _take_advisory(self, base: int) -> None:
        """Ask for the advisory locks that the triggers of a COPY have taken. It is too late to wait for them."""
        locks, runs = self._locks, _Runs(self._locks.advisory)
        held = advisory.held_locally(self._cursor)
        missing = self._ask(dict.fromkeys((*self._released, *held)), runs)
        if missing and locks.owner.try_lock(missing, base, queue=False).status is not LockStatus.GRANTED:
            conflict = retry_error("a trigger of this COPY took an advisory lock that was in use on another host")
            self._transaction.die(conflict)
            self._unlock_new(runs)
            locks.release(missing)
            raise conflict
        locks.release(locks.advisory.difference(held))

    def _queue_for_tables(self, statement: Statement, runs: _Runs) -> None:
        """In the local server's queue, LOCK TABLE would hold up apply, and other hosts' writers would pass it."""
        if missing := self._ask(self.used.of_lock_statement(statement.text()), runs):
            self._locks.wait(missing, runs.began)

    def _run_once(self, statement: Statement, runs: _Runs) -> bool:
        """Return whether the statement stands."""
        base, mark = self._transaction.position(self._locks.open_statement())
        self._released.clear()
        try:
            self.used.before_statement(statement.requests)
            with self._as_elsewhere(runs):
                statement.run()
            if statement.is_deferred and self._transaction.capture.has_changes:
                return True
            wanted, selected = self._wanted(statement, mark)
            missing = self._ask(wanted, runs)
            may_skip = statement.requests.may_not_wait
            answer = self._locks.owner.try_lock(missing, base, queue=not may_skip) if missing else None
        except BaseException as error:
            if self._recovers(error, statement, runs, base):
                return False
            raise
        if answer is None or answer.status is LockStatus.GRANTED:
            self._locks.keep_statement()
            self._locks.selected.update((lock, self.names.rows[lock[:2]]) for lock in selected if lock.item)
            ended = self._locks.advisory.difference(wanted) if statement.requests.is_advisory else ()
            self._locks.release(self._unused(statement, runs, wanted).union(ended, self._released))
            return True
        self._undo(statement, runs)
        if may_skip and answer.status is LockStatus.BUSY:
            missing = self._mirror(statement, runs, missing, answer.busy)
        if missing:
            self._locks.wait(missing, runs.began)
        return False

    def _unused(self, statement: Statement, runs: _Runs, wanted: Iterable[Lock]) -> set[Lock]:
        """Return the locks that only its earlier runs needed, and that PostgreSQL would not have kept.

        A row stays locked if the statement has waited for it, even if it no longer matches. Its earlier values do not.
        """
        unused = runs.asked.difference(wanted)
        of_values = {lock for lock in unused if lock.table and lock.item and lock[:2] not in self.names.rows}
        return of_values | (unused - runs.awaited) if statement.requests.may_not_wait else of_values

    def _ask(self, wanted: Iterable[Lock], runs: _Runs) -> list[Lock]:
        missing = self._locks.missing(wanted)
        self._locks.note(lock for lock in missing if lock not in runs.asked)
        runs.asked.update(missing)
        return missing

    def _wanted(self, statement: Statement, mark: Mark) -> tuple[dict[Lock, None], list[Lock]]:
        """Return the locks that the statement has used in the local server, and those among them that its queries took.

        Advisory locks come first, because they usually guard the rest.
        """
        locks, capture, requests = self._locks, self._transaction.capture, statement.requests
        end = mark if statement.requests.sources else self._transaction.position()[1]
        held = advisory.held_locally(self._cursor) if requests.is_advisory or self._released else ()
        wanted = dict.fromkeys((*self._released, *held))
        for lock in held:
            self._released.pop(lock, None)
        if capture.has_statements:  # a schema change locks whole tables (migrating.py)
            return wanted, []
        if statement.target:
            wanted[Lock(statement.target, "", LockMode.ROW_EXCLUSIVE)] = None
        locks.collect(self.names.of_changes(capture.between(mark, end), locks.crowded), wanted)
        selected: list[Lock] = []
        if requests.sources:
            selected += self.used.of_result(statement.cursor.pgresult, requests.sources)
        elif requests.rows is not None:
            selected += self.used.of_search(requests, wanted)
        whole = (Lock(each.table, "", LockMode.EXCLUSIVE) if each.table in locks.crowded else each for each in selected)
        locks.collect(whole, wanted)
        if requests.locks_tables:
            locks.collect(self.used.of_tables(set(statement.tables())), wanted)
        if statement.checks_references:
            locks.collect(self.names.of_deferred(capture.between(None, end), locks.crowded), wanted)
        return wanted, selected

    def _undo(self, statement: Statement, runs: _Runs) -> None:
        self._locks.undo_statement()
        self._transaction.undone()
        if statement.requests.is_advisory:
            self._unlock_new(runs)

    def _unlock_new(self, runs: _Runs) -> None:
        while taken := set(advisory.held_locally(self._cursor)) - runs.advisory_before:
            advisory.unlock_locally(self._cursor, taken)

    # Statements that do not wait

    def _mirror(self, statement: Statement, runs: _Runs, asked: list[Lock], busy: list[Lock]) -> list[Lock]:
        """Have the next run find the busy locks taken. Returns the locks to wait for, which include those it has."""
        if tables := [lock for lock in busy if lock.table and not lock.item]:
            if statement.requests.locks_tables:
                self._locks.fail("55P03", f'could not obtain lock on relation "{tables[0].table}"')
            # NOWAIT and SKIP LOCKED apply only to rows, and PostgreSQL locks none before it has their table.
            self._locks.release([lock for lock in asked if lock.table and lock.item])
            return [lock for lock in asked if not lock.item]
        for lock in busy:
            runs.mirrored[lock] += 1
            if runs.mirrored[lock] > MAX_MIRRORED or not (advisory.is_advisory(lock) or lock[:2] in self.names.rows):
                del runs.mirrored[lock]
        # A value may be busy only because its row is, which the next run skips.
        waited_for = set(busy) - runs.mirrored.keys() if runs.mirrored.keys().isdisjoint(busy) else set()
        return [lock for lock in asked if lock in waited_for or lock not in busy]

    @contextmanager
    def _as_elsewhere(self, runs: _Runs) -> Iterator[None]:
        """Make the local server's locks match the leader's, as far as the earlier runs have met them."""
        # Another connection of this host may have one for a moment, until the leader has told it that it is busy.
        granted = [lock for lock in runs.asked if advisory.is_advisory(lock) and lock in self._locks.owner.held]
        advisory.lock_locally(self._cursor, granted)
        if not runs.mirrored:
            yield
        else:
            sql = "SELECT current_setting('lock_timeout'), set_config('lock_timeout', %s, true)"
            ((timeout, _),) = self._cursor.execute(sql, (MIRROR_TIMEOUT,)).fetchall()
            with self.mirror.blocking({lock: self.names.rows.get(lock[:2]) for lock in runs.mirrored}):
                yield
            self._cursor.execute(sql, (timeout,))
        advisory.unlock_locally(self._cursor, granted)

    # Errors

    def was_cancelled(self) -> bool:
        """Return whether it was the node that cancelled the last statement (unblocker.py)."""
        return self.mirror.was_cancelled(self._locks.owner.backend_pid)

    def _recovers(self, error: BaseException, statement: Statement, runs: _Runs, base: int) -> bool:
        """Undo the statement, and return whether to run it again. If not, Transaction.request() aborts the rest."""
        status = self._cursor.connection.pgconn.transaction_status
        if status not in (TransactionStatus.INTRANS, TransactionStatus.INERROR):
            return False
        self._undo(statement, runs)
        return isinstance(error, psycopg.Error) and self._is_outdated(error, statement, runs, base)

    def _is_outdated(self, error: psycopg.Error, statement: Statement, runs: _Runs, base: int) -> bool:
        """Return whether the error may be due to this host's state, after waiting until that has changed."""
        if isinstance(error, errors.LockNotAvailable) and runs.mirrored:
            if error.diag.source_function != "ProcessInterrupts":  # NOWAIT, as opposed to MIRROR_TIMEOUT
                return False
            busy, runs.mirrored = list(runs.mirrored), Counter()
            runs.awaited.update(busy)
            self._locks.wait(busy, runs.began)
            return True
        missing = self._ask(self._before_failing(error, statement), runs)
        answer = self._locks.owner.try_lock(missing, base, queue=True) if missing else None
        if answer is not None and answer.status is not LockStatus.GRANTED:
            runs.awaited.update(answer.busy)
            self._locks.wait(missing, runs.began)
            return True
        if runs.overtaken < MAX_OVERTAKEN and self._was_overtaken(error, statement, base):
            runs.overtaken += 1
            return True
        if isinstance(error, errors.ForeignKeyViolation) and not runs.has_caught_up:
            runs.has_caught_up = True
            return self._transaction.catch_up()
        if isinstance(error, errors.QueryCanceled) and self.was_cancelled():
            runs.cancelled += 1
            if runs.cancelled == MAX_CANCELLED:
                self._locks.lock_tables(statement.tables())
            self._transaction.catch_up()
            return runs.cancelled <= MAX_CANCELLED
        return False

    def _was_overtaken(self, error: psycopg.Error, statement: Statement, base: int) -> bool:
        """Return whether an entry may have changed the rows of a failed UPDATE or DELETE before they were looked up."""
        if not (statement.target and _follows_row_lock(error) and query_for_targets(statement.text())):
            return False
        return self._transaction.applier.versions.table(statement.target).changed > base

    def _before_failing(self, error: psycopg.Error, statement: Statement) -> dict[Lock, None]:
        """Return the locks that one server would have waited for first. Their holder may remove the error's cause."""
        wanted: dict[Lock, None] = {}
        if statement.target and _follows_row_lock(error):
            wanted[Lock(statement.target, "", LockMode.ROW_EXCLUSIVE)] = None
            self._locks.collect(self.used.of_targets(statement.text()), wanted)
        if isinstance(error, errors.UniqueViolation):
            self._locks.collect(self.names.of_duplicate(error), wanted)
        elif isinstance(error, errors.ForeignKeyViolation) and not statement.target:  # a deferred check
            changes = partial(self._transaction.capture.between, None, self._transaction.position()[1])
            self._locks.collect(self.names.of_earlier_checks(error, changes, self._locks.crowded), wanted)
        return wanted
