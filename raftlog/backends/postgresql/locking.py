"""The locks that one connection holds at the leader, and how long it keeps each (rules: statement locks, table locks).

As in PostgreSQL, a lock ends with its transaction, or when that is rolled back to an earlier savepoint. Advisory locks
last for as long as the local server shows them (advisory.py), and a schema editor keeps its lock across transactions.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

import select
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, NoReturn

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql import advisory
from raftlog.backends.postgresql.lock_functions import ABORT
from raftlog.backends.postgresql.lock_names import Row
from raftlog.backends.postgresql.table_schema import Schema
from raftlog.backends.statements import Kind
from raftlog.client.lock_owner import LockOwner, LockStatus
from raftlog.runtime import clock
from raftlog.runtime.lock_modes import Lock, LockMode
from raftlog.state_machine.transactions.write_set import Deletes, Inserts, Updates, WriteSet

# Schema changes exclude each other. They are certified, so this is named like a row, which a new leader grants at once.
SCHEMA_LOCK: Final = Lock("raftlog", "schema changes", LockMode.EXCLUSIVE)
MAX_PER_TABLE: Final = 10_000  # locks on rows and values, beyond which a transaction locks their table
MAX_DEPTH: Final = 16  # open savepoints of statements. Each takes a slot in the server's shared memory

_LIMITS: Final = "SELECT " + ", ".join(
    f"extract(epoch FROM current_setting('{name}')::interval)::float"
    for name in ("deadlock_timeout", "lock_timeout", "statement_timeout")
)
# The processes that wait for this one in the local server, also by way of others.
_BLOCKED: Final = """
WITH RECURSIVE waits AS (SELECT DISTINCT pid, pg_blocking_pids(pid) AS blockers FROM pg_locks WHERE NOT granted),
blocked (pid) AS (SELECT pg_backend_pid() UNION SELECT waits.pid FROM waits JOIN blocked ON blocked.pid = ANY(blockers))
SELECT pid FROM blocked WHERE pid <> pg_backend_pid()"""


def _has_hung_up(socket: int) -> bool:
    """An idle application does not notice pg_terminate_backend() or a timeout, but its locks must end with them."""
    poll = select.poll()
    poll.register(socket, getattr(select, "POLLRDHUP", select.POLLHUP))
    return bool(poll.poll(0))


class _Savepoint(NamedTuple):
    name: str
    asked: int
    depth: int


class Locks:
    """One connection's locks. The methods that wait raise PostgreSQL's own errors, and those of LockOwner."""

    def __init__(self, owner: LockOwner, cursor: psycopg.Cursor[Any]) -> None:
        self.owner = owner
        self._cursor = cursor
        owner.has_hung_up = partial(_has_hung_up, cursor.connection.fileno())
        self.advisory: set[Lock] = set()  # those that it holds or has asked for
        self.has_editor = False  # whether a schema editor has SCHEMA_LOCK
        self._clear()

    def _clear(self) -> None:
        # The locks that the transaction has asked for, in order, and the application's savepoints.
        self._asked: list[Lock] = []
        self._savepoints: list[_Savepoint] = []
        self._limits: list[tuple[float, float, float]] = []  # see keep_limits()
        self._depth = 0  # the savepoints of statements that are still open
        self._counts = Counter[str]()  # by table
        self.crowded: set[str] = set()  # tables in which it has reached MAX_PER_TABLE
        self.tables: set[str] = set()  # those of lock_tables()
        self.selected: dict[Lock, Row] = {}  # rows that its queries have locked, some of which it may have released

    @property
    def changes_schema(self) -> bool:
        return SCHEMA_LOCK in self.owner.held

    # Taking locks

    def collect(self, locks: Iterable[Lock], wanted: dict[Lock, None]) -> None:
        """Add locks to `wanted`. A table becomes `crowded` as soon as it has too many, so `locks` can stop there."""
        held, counts = self.owner.held, self._counts.copy()
        for lock in locks:
            if lock.item and lock not in wanted and lock not in held:
                counts[lock.table] += 1
                if counts[lock.table] > MAX_PER_TABLE:
                    self.crowded.add(lock.table)
            wanted[lock] = None

    def missing(self, locks: Iterable[Lock]) -> list[Lock]:
        return [lock for lock in locks if lock not in self.owner.held and lock.table not in self.tables]

    def note(self, locks: Iterable[Lock]) -> None:
        """Call this before asking for locks, because a request that fails may have got some of them."""
        for lock in locks:
            if advisory.is_advisory(lock):
                self.advisory.add(lock)
            else:
                self._asked.append(lock)
                self._counts[lock.table] += 1

    def wait(self, locks: Sequence[Lock], since: float = inf) -> None:
        """Take locks in this order, and see what their earlier holders have committed.

        The local transaction must not have used them yet, or it would keep this host from applying those commits.
        `since` is when the statement began.
        """
        began = clock.monotonic()
        ((check_every, lock_timeout, statement_timeout),) = self._limits or self._cursor.execute(_LIMITS).fetchall()
        lock_ends, statement_ends = began + (lock_timeout or inf), min(since, began) + (statement_timeout or inf)
        blocked: list[int] = []
        try:
            while True:
                timeout = max(min(check_every, min(lock_ends, statement_ends) - clock.monotonic()), 0.0)
                answer = self.owner.wait(locks, timeout, blocked)
                if answer.status is LockStatus.GRANTED:
                    return
                if answer.status is LockStatus.DEADLOCK:
                    self.fail("40P01", "deadlock detected", answer.reason)
                if clock.monotonic() >= lock_ends:
                    self.fail("55P03", "canceling statement due to lock timeout", answer.reason)
                if clock.monotonic() >= statement_ends:
                    self.fail("57014", "canceling statement due to statement timeout", answer.reason)
                blocked = [pid for (pid,) in self._cursor.execute(_BLOCKED)]
        except BaseException:
            self.owner.cancel()
            raise

    def keep_limits(self) -> None:
        """Have wait() use the transaction's own timeouts after the local transaction has ended."""
        self._limits = self._cursor.execute(_LIMITS).fetchall()

    def fail(self, code: str, message: str, detail: str = "") -> NoReturn:
        """Have the server raise an error, which aborts the transaction up to its latest savepoint."""
        self._cursor.execute("SELECT raftlog.fail(%s, %s, %s)", (code, message, detail or message))
        raise AssertionError("raftlog.fail() has returned: this is a bug in raftlog")

    def lock_schema(self) -> None:
        """Exclude other schema changes until the transaction ends or, if `has_editor` is set, the editor does."""
        self.owner.spares_process = True  # a migration may be waiting for a thread that writes
        if not self.changes_schema:
            try:
                self.wait([SCHEMA_LOCK])
            except BaseException:
                self.owner.release([SCHEMA_LOCK])
                raise

    def lock_tables(self, names: Iterable[str]) -> None:
        """Keep others from writing to these tables until the transaction ends, and see all their earlier writes."""
        if wanted := sorted(set(names) - self.tables):
            self.wait([Lock(name, "", LockMode.EXCLUSIVE) for name in wanted])
            self.tables.update(wanted)

    # The savepoints of statements

    def open_statement(self) -> str:
        """Return SQL that sets the savepoint of the next statement."""
        return f"SAVEPOINT raftlog_statement_{self._depth}"

    def undo_statement(self) -> None:
        self._roll_back_to(self._depth)

    def keep_statement(self) -> None:
        """Leave the savepoint open if there is room, which also saves a round trip.

        Once it is released, whoever waits for one of its rows waits for the whole transaction, even if that is then
        rolled back to an earlier savepoint.
        """
        if self._depth < MAX_DEPTH:
            self._depth += 1
        else:
            self._cursor.execute(f"RELEASE raftlog_statement_{self._depth}".encode())

    def forget_statements(self) -> None:
        """The local transaction is begun again, with only the application's savepoints."""
        self._depth, self._savepoints = 0, [each._replace(depth=0) for each in self._savepoints]

    def _roll_back_to(self, depth: int) -> None:
        self._cursor.execute(f"ROLLBACK TO raftlog_statement_{depth}; RELEASE raftlog_statement_{depth}".encode())
        self._depth = depth

    # Releasing locks

    def release(self, locks: Collection[Lock]) -> None:
        self.advisory.difference_update(locks)
        self.owner.release([lock for lock in locks if lock.item or lock.table not in self.tables])

    def savepoint(self, kind: Kind, name: str) -> None:
        """PostgreSQL has accepted a SAVEPOINT, RELEASE or ROLLBACK TO."""
        if kind is Kind.SAVEPOINT:
            self._savepoints.append(_Savepoint(name, len(self._asked), self._depth))
            return
        position = max(position for position, each in enumerate(self._savepoints) if each.name == name)
        self._depth = self._savepoints[position].depth
        del self._savepoints[position + (kind is Kind.ROLLBACK_TO) :]
        if kind is Kind.ROLLBACK_TO:
            self._release_since(self._savepoints[-1].asked)

    def abort(self) -> None:
        """After an error, abort the transaction up to the application's latest savepoint, as PostgreSQL does."""
        _, asked, depth = self._savepoints[-1] if self._savepoints else ("", 0, 0)
        if self._depth > depth:
            self._roll_back_to(depth)
        self._release_since(asked)
        with suppress(errors.RaiseException, errors.InFailedSqlTransaction):
            self._cursor.execute(ABORT)

    def _release_since(self, count: int) -> None:
        released, self._asked[count:] = self._asked[count:], []
        self._counts.subtract(lock.table for lock in released)
        self.release([*released, *self.ended_locally()])

    def ended_locally(self) -> set[Lock]:
        """Return the advisory locks that the local server no longer shows. It cannot tell in an aborted transaction."""
        status = self._cursor.connection.pgconn.transaction_status
        if not self.advisory or status not in (TransactionStatus.IDLE, TransactionStatus.INTRANS):
            return set()
        return self.advisory.difference(advisory.held_locally(self._cursor))

    def lasting(self) -> set[Lock]:
        """Return the locks that outlive the transaction. Call this after the local transaction has ended."""
        kept = self.advisory - self.ended_locally()
        return kept | {SCHEMA_LOCK} if self.has_editor else kept

    def end_transaction(self) -> None:
        kept = set() if self._cursor.connection.closed else self.lasting()
        self.advisory &= kept
        self._clear()
        if kept:
            self.owner.release([lock for lock in self.owner.held if lock not in kept])
        else:
            self.owner.forget()
        self.owner.spares_process = self.has_editor


def table_needs(write_set: WriteSet, schema: Schema) -> list[Lock]:
    """Return locks on the tables that an entry writes, and on those that applying it reads to check foreign keys.

    If a migration had locked one of them in PostgreSQL, the entry would keep that host from applying the log.
    """
    steps = write_set.steps
    if not isinstance(steps, list):  # too large to go through
        steps = [kind(number, []) for number in range(len(write_set.tables)) for kind in (Inserts, Deletes)]
    written, read = set[str](), set[str]()
    for step in steps:
        if not isinstance(step, (Inserts, Updates, Deletes)) or not (
            table := schema.find(write_set.tables[step.table][0])
        ):
            continue
        changed = {table.columns[at] for at in step.columns} if isinstance(step, Updates) else set(table.columns)
        written.add(table.name)
        read.update(key.table if key.is_from_parent else key.parent for key in table.generated_keys)
        if not isinstance(step, Deletes):
            read.update(key.parent for key in table.foreign_keys if changed.intersection(key.columns))
        if not isinstance(step, Inserts):
            read.update(key.table for key in table.referring if changed.intersection(key.parent_columns))
    return [
        Lock(name, "", LockMode.ROW_EXCLUSIVE if name in written else LockMode.ROW_SHARE)
        for name in sorted(written | read)
    ]
