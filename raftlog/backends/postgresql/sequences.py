"""Makes every sequence one sequence across hosts, for the statements of one connection (rule: sequences).

The ORM's keys come straight from the leader. Any other statement that may use a sequence takes a turn on it
(sequence_turn.py). A command takes its values from the replicated state (sequence_marks.py).

A sequence that the open transaction has created or restarted is its *own*: it uses this host's sequence directly, and
its entry carries the final position. So are all sequences of a test database, which has no leader.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import psycopg
from psycopg.copy import Copy, Writer
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql import keys, sequence_marks
from raftlog.backends.postgresql.sequence_plan import (
    SEQUENCES,
    Graph,
    Plan,
    Sequence,
    key_sequences,
    may_lead_to_sequences,
)
from raftlog.backends.postgresql.sequence_turn import RELEASE, Turn
from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import State
from raftlog.client.exceptions import NotReplicable
from raftlog.runtime.ports import Position, Span, SpanStatus
from raftlog.runtime.ranges import advance
from raftlog.state_machine.transactions.spool import Spool
from raftlog.state_machine.transactions.write_set import SequenceState

MAX_DATABASES: Final = 16  # a test process sees many
# Without one of these words, a schema statement evaluates nothing, and no position matters to it.
_EVALUATES: Final = frozenset({"default", "using", "select", "refresh", "execute", "increment", "minvalue", "maxvalue"})
_RECALLS: Final = frozenset({"currval", "lastval"})
_LOOKS: Final = frozenset({"last_value", "is_called", "pg_sequence_last_value"})
_POSITIONS: Final = "SELECT p.* FROM unnest(%s::oid[]) WITH ORDINALITY s (id, n), raftlog.position_of(id) p ORDER BY n"
_LAZY: Final = (
    "a server-side cursor or COPY TO cannot use a sequence or call a function with dynamic SQL, because its rows are "
    "computed as they are fetched; fetch them all at once"
)

# (log, database) -> the last schema entry and Graph.keys as of it, so that a new connection needs no query for them.
_known_keys: dict[tuple[object, str], tuple[int, dict[str, str]]] = {}


class _Spooling(Writer):
    def __init__(self) -> None:
        self.data = Spool()

    def write(self, data: Any) -> None:
        self.data.append(bytes(data))


class Sequences:
    """The sequences as one connection uses them. `transaction` is its Transaction."""

    def __init__(self, transaction: Any, cursor: psycopg.Cursor[Any], database: str) -> None:
        self._transaction, self._cursor = transaction, cursor
        self._key = transaction.log, database
        self._currvals: dict[str, int] = {}  # by name, with that of lastval() last
        self._is_replaying = False
        self.ended()

    def ended(self) -> None:
        """Forget the transaction."""
        self._may_own = False  # the setting raftlog.sequences has the OIDs, so that they follow savepoints
        self._names: dict[int, str] = {}  # from before its schema statements
        self._deferred: Plan | None = None  # what its deferred triggers may do

    def _graph(self) -> Graph:
        graph: Graph = self._transaction.schema.cached(Graph)
        return graph

    # The ORM's keys

    def keys(self, table: str, count: int) -> list[int] | None:
        """Return keys, or None to let the statement take them. Raises TransactionNotProposed."""
        transaction = self._transaction
        if transaction.log.holds_write_lock:
            return None
        with transaction.internal():
            if transaction.applies:
                transaction.ensure_open()
                name = transaction.schema.cached(key_sequences).get(table)
                values = sequence_marks.take(self._cursor, name, count) if name else None
            elif self._may_own or transaction.capture.has_statements or self._has_failed:
                return None  # the leader does not know the sequences as this transaction does
            else:
                name, values = self._draw_keys(table, count)
        if name is None or not values:
            return None
        self._remember({name: values[-1]})
        return list(values)

    def _draw_keys(self, table: str, count: int) -> tuple[str | None, range | None]:
        log, span = self._transaction.log, None
        version, known = _known_keys.get(self._key, (-1, {}))
        if name := known.get(table):
            span = keys.draw(log, name, count)
        if (span is None or span.schema != version) and (current := self._current_keys().get(table)) != name:
            name, span = current, keys.draw(log, current, count) if current else None
        return name, _values(span, count)

    def _current_keys(self) -> dict[str, str]:
        if not self._transaction.look():
            return {}
        schema = self._transaction.schema
        found: dict[str, str] = schema.cached(key_sequences)
        if len(_known_keys) >= MAX_DATABASES:
            _known_keys.clear()
        _known_keys[self._key] = schema.version, found
        return found

    def _remember(self, drawn: dict[str, int]) -> None:
        for name, value in drawn.items():
            self._currvals.pop(name, None)
            self._currvals[name] = value

    @property
    def _has_failed(self) -> bool:
        return self._cursor.connection.pgconn.transaction_status == TransactionStatus.INERROR

    # Statements

    def runs_alone(self, info: StatementInfo) -> bool:
        """Whether a read can do without a transaction. One that calls nextval() finds out by failing."""
        transaction = self._transaction
        if not transaction.in_autocommit or info.kind is not Kind.READ or transaction.log.holds_write_lock:
            return bool(transaction.in_autocommit)
        if not info.words.isdisjoint(_RECALLS | _LOOKS):
            return not transaction.look() or self.plan(info) is None
        # A function may call currval(). The schema that the last transaction has seen is good enough to tell.
        if info.calls and self._currvals and transaction.schema.version >= 0:
            return (plan := self.plan(info)) is None or not plan.recalls
        return True

    def plan(self, info: StatementInfo) -> Plan | None:
        """Return what the statement may do with sequences, or None if nothing."""
        if self._has_failed:
            return None
        if info.word == "SET":
            return self._deferred if "immediate" in info.words else None
        if info.kind is Kind.SCHEMA:
            adds_column = "add" in info.words and "constraint" not in info.words  # its type may have a default
            is_possible = (adds_column or not info.words.isdisjoint(_EVALUATES)) and self._may_lead(info)
        elif info.kind is not Kind.READ or not info.words.isdisjoint(("insert", "merge", "delete", "update")):
            is_possible = info.kind in (Kind.WRITE, Kind.CODE, Kind.READ)
        elif self._transaction.capture.has_statements:
            is_possible = self._may_lead(info)
        else:
            is_possible = bool(info.calls) or self._graph().is_named_in(info.words)
        return self._graph().plan(info.sql) if is_possible else None

    def _may_lead(self, info: StatementInfo) -> bool:
        """A migration would otherwise load the graph again after each of its statements."""
        return may_lead_to_sequences(self._cursor, info.words)

    def run(self, info: StatementInfo, send: Callable[[], object], cursor: Any = None) -> None:
        """Call `send`, perhaps repeatedly, to run a statement in the open transaction."""
        plan = self.plan(info)
        if plan is not None and plan.sequences and isinstance(cursor, psycopg.ServerCursor):
            raise NotReplicable(_LAZY)
        if self._is_replaying or (plan is not None and plan.restarts):
            send = partial(self._find_own, send, restarts="restart" in info.words or bool(plan and plan.restarts))
        if plan is None:
            send()
            return
        if "setval" in info.words and not self._transaction.applies:
            self._transaction.log.confirm_reads(0.0)  # as in loaddata, the value may be a table's highest key
        if plan.defers:
            before = self._deferred or Plan()
            self._deferred = Plan(before.sequences | plan.sequences, before.likely | plan.likely, recalls=plan.recalls)
        transaction = self._transaction
        may_lock = (
            info.kind is not Kind.READ or info.has_targets or not info.calls.isdisjoint(transaction.schema.code()[0])
        )
        # Whoever waits for a row of a released savepoint is not woken when the statement is undone to run again.
        if self._run_planned(plan, send) and (transaction.migration is not None or not may_lock):
            transaction.execute_internally(RELEASE)

    def _run_planned(self, plan: Plan, send: Callable[[], object]) -> bool:
        """Return whether a turn has left its savepoint."""
        transaction = self._transaction
        if transaction.log.holds_write_lock:
            send()
            return False
        sequences, own = self._graph().sequences, self._own()
        currvals = self._recalled(sequences.values()) if plan.recalls else {}
        used = {oid: sequences[oid] for oid in (*plan.sequences, *currvals) if oid in sequences}
        if transaction.applies:
            self._run_in_command(used, currvals, send)
            return False
        shared = {
            oid: each._replace(name=self._names.get(oid, each.name)) for oid, each in used.items() if oid not in own
        }
        mine = [used[oid] for oid in used if oid in own]
        before = self._positions(mine)
        if shared:
            currvals = {oid: value for oid, value in currvals.items() if oid in shared}
            turn = Turn(transaction.log, transaction.execute_internally, plan, shared, currvals)
            try:
                turn.run(send, self._own, partial(self._put_back, mine, before))
            finally:
                self._remember(turn.drawn)
        else:
            send()
        self._remember_moved(mine, before)
        return bool(shared)

    def _put_back(self, sequences: list[Sequence], positions: list[Position]) -> None:
        for each, position in zip(sequences, positions, strict=True):
            self._cursor.execute("SELECT raftlog.set_sequence(%s::oid, %s, %s)", (each.oid, *position))

    def _recalled(self, sequences: Iterable[Sequence]) -> dict[int, int]:
        by_name = {each.name: each.oid for each in sequences}
        return {by_name[name]: value for name, value in self._currvals.items() if name in by_name}

    def _positions(self, sequences: Iterable[Sequence]) -> list[Position]:
        oids = [each.oid for each in sequences]
        return [Position(*row) for row in self._cursor.execute(_POSITIONS, (oids,)).fetchall()] if oids else []

    def _remember_moved(self, sequences: list[Sequence], before: list[Position]) -> dict[str, Position]:
        if self._is_replaying:  # the statement may have dropped some
            left = self._all()
            before = [position for each, position in zip(sequences, before, strict=True) if each.oid in left]
            sequences = [left[each.oid] for each in sequences if each.oid in left]
        after = zip(sequences, before, self._positions(sequences), strict=True)
        moved = {each.name: new for each, old, new in after if new != old}
        self._remember({name: position.last for name, position in moved.items() if position.is_called})
        return moved

    def _run_in_command(self, used: dict[int, Sequence], currvals: dict[int, int], send: Callable[[], object]) -> None:
        sequences = list(used.values())
        for each in sorted(sequences, key=lambda each: list(currvals).index(each.oid) if each.oid in currvals else -1):
            stored = sequence_marks.load(self._cursor, each.name)
            assert stored is not None
            position = stored.mark
            if each.oid in currvals:
                sequence_marks.seize(self._cursor, each.name, Position(currvals[each.oid], False))
                self._cursor.execute("SELECT nextval(%s)", (each.name,))
                if each.lowest <= (first := advance(position, 1, each.increment).last) <= each.highest:
                    position = Position(first, False)
            sequence_marks.seize(self._cursor, each.name, position)
        before = self._positions(sequences)
        send()
        for name, position in self._remember_moved(sequences, before).items():
            sequence_marks.set_mark(self._cursor, name, position)

    @contextmanager
    def copying(self, info: StatementInfo, cursor: Any, copy: Callable[[], Any]) -> Iterator[Any]:
        """Open a COPY. If it may have to run again, its data is collected first."""
        if self._transaction.state is not State.OPEN or self.plan(info) is None:
            with copy() as opened:
                yield opened
            return
        if info.kind is not Kind.WRITE:
            raise NotReplicable(_LAZY)
        writer = _Spooling()
        with Copy(cursor, binary="binary" in info.words or "'binary'" in info.sql.lower(), writer=writer) as collecting:
            yield collecting

        def send() -> None:
            with copy() as opened:
                for data in writer.data:
                    opened.write(data)

        self.run(info, send)

    # The transaction's own sequences

    def _own(self) -> set[int]:
        if not self._may_own:
            return set()
        ((listed,),) = self._cursor.execute("SELECT current_setting('raftlog.sequences', true)").fetchall()
        return set(map(int, (listed or "").split()))

    def _all(self) -> dict[int, Sequence]:
        return {row[0]: Sequence(*row) for row in self._cursor.execute(SEQUENCES.encode()).fetchall()}

    def _find_own(self, send: Callable[[], object], *, restarts: bool) -> None:
        before = self._all()
        self._names = {oid: each.name for oid, each in before.items()} | self._names
        send()
        after = self._all()
        found = [
            each
            for oid, each in after.items()
            if (old := before.get(oid)) is None
            or (each.file != old.file and (restarts or each.increment * old.increment < 0))
        ]
        if self._transaction.applies:
            self._cursor.execute(sequence_marks.FORGET_DROPPED)
            for each, position in zip(found, self._positions(found), strict=True):
                sequence_marks.set_mark(self._cursor, each.name, position)
        elif found:
            own, self._may_own = self._own() | {each.oid for each in found}, True
            self._cursor.execute("SELECT set_config('raftlog.sequences', %s, true)", (" ".join(map(str, own)),))

    @contextmanager
    def replaying(self, info: StatementInfo) -> Iterator[None]:
        """Wrap a statement that every host runs. Their sequences then start where this host's do."""
        if not self._transaction.applies and (plan := self.plan(info)) is not None:
            log, own = self._transaction.log, self._own()
            for oid, each in plan.sequences.items():
                if oid in own or log.holds_write_lock:
                    self._note([each], is_scratch=True)
                elif oid in plan.likely and (span := keys.draw(log, self._names.get(oid, each.name), 0)):
                    assert span.position is not None
                    self._transaction.capture.note(SequenceState(each.name, span.position, is_scratch=True))
        self._is_replaying = True
        try:
            yield
        finally:
            self._is_replaying = False

    def run_deferred(self, send: Callable[[], object]) -> None:
        """Like run(), for the statement that runs the deferred triggers at commit."""
        if self._deferred is None:
            send()
        else:
            self._run_planned(self._deferred, send)

    def before_commit(self) -> None:
        """Add the transaction's own sequences to its entry."""
        if own := self._own():
            self._note([each for oid, each in sorted(self._all().items()) if oid in own], is_scratch=False)

    def _note(self, sequences: list[Sequence], *, is_scratch: bool) -> None:
        for each, position in zip(sequences, self._positions(sequences), strict=True):
            self._transaction.capture.note(SequenceState(each.name, position, is_scratch))


def _values(span: Span | None, count: int) -> range | None:
    """If the sequence is exhausted, the statement itself raises the error or starts another cycle."""
    if span is None or span.position is None or span.status is not SpanStatus.DONE:
        return None
    first = advance(span.position, 1, span.increment).last
    return range(first, first + count * span.increment, span.increment)
