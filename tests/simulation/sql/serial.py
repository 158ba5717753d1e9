"""At the end of a run: the log once more, one entry after another, by the applier and by plain SQLite.

The second check does not use write sets, certification or raftlog's tables. It runs the statements of the applications
again, at their places in the log, and expects the same answers.
"""

import ast
import sqlite3
from collections.abc import Callable
from typing import Any, Final

import msgspec
from django.db import connections

from raftlog.apply.batch import Entry
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, decode_apply_result
from raftlog.apply.transactions.table_schema import is_replicated
from raftlog.apply.transactions.write_set import SKIPPED, CallGroup, CallRecord, decode_write_set
from raftlog.backends.sqlite3.sql.read_tables import ReadTables
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.idempotency.idempotency_table import row_id
from raftlog.commands.values.encryption import decrypt
from raftlog.raft.consensus.entries import (
    CLIENT_KINDS,
    HEADER_BYTES,
    KEY,
    OPEN_SESSION,
    TRANSACTION,
    EntryBatch,
    Run,
)
from raftlog.raft.server.ports import APPLIED, FAILED, Outcome
from tests.simulation.safety import Violation
from tests.simulation.sql import commands
from tests.simulation.sql.attempt import Attempt, Call, Ending
from tests.simulation.sql.command_worker import CRASHED
from tests.simulation.sql.engine.base import write_locks
from tests.simulation.sql.host import declare, forget
from tests.simulation.sql.key_order import KeyOrder
from tests.simulation.sql.machine import FailFastStateMachine, contents, describe_outcome, difference, rows_of
from tests.simulation.sql.program import INSERT_KEY, key_row
from tests.simulation.sql.write_lock import HostWriteLock
lazy from tests.simulation.sql.workload import SqlWorkload

ALIAS: Final = "simulated_serial"


def check_serial(workload: SqlWorkload) -> None:
    """Raises Violation."""
    last_index, end = workload.end_state()
    log = [workload.entries[index] for index in range(1, last_index + 1)]
    _apply_one_by_one(workload, log, end)
    _Check(workload, log).run(end)


def _apply_one_by_one(workload: SqlWorkload, log: list[Entry], end: dict[str, Any]) -> None:
    write_locks[ALIAS] = HostWriteLock(workload.simulation.after)
    declare(ALIAS, ":memory:")
    try:
        machine = FailFastStateMachine(ALIAS)
        for entry in log:
            batch = EntryBatch(entry.index, [Run(1, entry.term, entry.log_time)], [entry.payload])
            for outcome in machine.apply(batch)[:1]:
                if outcome != workload.outcomes[entry.index]:
                    text = f"entry {entry.index} alone: {describe_outcome(outcome)}; in the cluster: "
                    text += describe_outcome(workload.outcomes[entry.index])
                    raise Violation("apply results are those of a serial run", text)
        workload.compare(log[-1].index, "contents", "a serial run", contents(connections[ALIAS].connection))
    finally:
        forget(ALIAS)


class _Check:
    """Runs the applications' statements again, on plain SQLite."""

    def __init__(self, workload: SqlWorkload, log: list[Entry]) -> None:
        self.workload = workload
        self.log = log
        self.connection = sqlite3.connect(":memory:", isolation_level=None)
        self.connection.execute("PRAGMA foreign_keys = ON")
        # Indices of entries that changed something.
        self.effective: set[int] = set()
        self.applied: dict[bytes, int] = {}  # the key of a payload -> its entry
        self.with_effect: set[bytes] = set()  # the keys of transactions and calls
        self.results: dict[bytes, CallRecord] = {}  # of calls, by key
        self.key_order = KeyOrder()
        self.based_on: dict[int, list[Attempt]] = {}  # entry -> the attempts that saw the state after it
        for attempt in workload.attempts:
            if attempt.base >= 0:
                self.based_on.setdefault(attempt.base, []).append(attempt)

    def run(self, end: dict[str, Any]) -> None:
        for attempt in self.based_on.get(0, ()):
            self.check_one_state(attempt)
        for entry in self.log:
            if entry.payload[0] in CLIENT_KINDS and entry.payload[0] != OPEN_SESSION:
                self.take(entry, self.workload.outcomes[entry.index])
            for attempt in self.based_on.get(entry.index, ()):
                self.check_one_state(attempt)
            for call, attempt in self.workload.queries_behind.get(entry.index, ()):
                self.check_fresh(entry.index, call, attempt)
        for attempt in self.workload.attempts:
            if not attempt.key:
                self.check_ending(attempt)
        self.check_keys()
        self.check_hooks()
        self.key_order.check()
        self.compare(end)
        self.connection.close()

    # Entry by entry

    def take(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.index != entry.index:
            return  # a repeated or refused entry
        key = entry.payload[KEY]
        self.note_applied(key, entry)
        attempt = self.workload.proposed[key]
        apply_result = decode_apply_result(outcome.result)
        if apply_result.kind is not ApplyStatus.APPLIED:
            self.workload.simulation.counters["groups stale"] += apply_result.kind is ApplyStatus.STALE_GROUP
            self.check_refusal(entry.index, apply_result, attempt)
            return
        self.effective.add(entry.index)
        self.with_effect.add(key)
        self.workload.simulation.counters["fast inserts"] += bool(apply_result.first_key)
        is_marked = self.workload.simulation.profile.has_leases and entry.payload[0] == TRANSACTION
        before = _replicated(contents(self.connection)) if is_marked else {}
        if (group := decode_write_set(entry.payload[HEADER_BYTES:]).group) is not None:
            self.rerun_group(entry, group, attempt.log_time)
        else:
            self.rerun(attempt, f"entry {entry.index}", keep=True)
        self.check_marks(entry, attempt, before)

    def note_applied(self, key: bytes, entry: Entry) -> None:
        if self.applied.setdefault(key, entry.index) != entry.index:
            raise Violation("exactly once", f"entries {self.applied[key]} and {entry.index} are one, and both ran")

    def check_marks(self, entry: Entry, attempt: Attempt, before: dict[str, Any]) -> None:
        """9. A query of a table that has changed since `before` must wait for this entry, even on a holder."""
        tables = ReadTables(self.connection.cursor())
        for name in [name for name, rows in before.items() if name and rows != rows_of(self.connection, name)]:
            names = frozenset({name})
            if not self.workload.marks_of_transaction(entry.payload) & tables.marks(names, relations=names):
                text = f"entry {entry.index} changes {name}, and does not mark it:\n{attempt.text()}"
                raise Violation("an entry marks its tables", text)

    def check_refusal(self, index: int, apply_result: ApplyResult, attempt: Attempt) -> None:
        """5. A transaction is refused only if an entry that it could not know of had an effect."""
        base = min(attempt.base, attempt.allocated_at)
        if base >= 0 and not any(base < other < index for other in self.effective):
            got = f"{apply_result.kind.name} ({apply_result.reason})"
            text = f"entry {index} got {got}, and none came between:\n{attempt.text()}"
            raise Violation("refused for a reason", text)

    def check_one_state(self, attempt: Attempt) -> None:
        """4. Each transaction saw one state. This check undoes its changes."""
        if attempt.ending is Ending.ROLLED_BACK:
            return
        before = _replicated(contents(self.connection)) if attempt.ending is Ending.READ else {}
        self.rerun(attempt, f"entry {attempt.base}, on which it was based", keep=False, before=before)

    def check_fresh(self, index: int, call: Call, attempt: Attempt) -> None:
        """9. A query on a host that lacked entries up to `index` must have the answer that it would have with them."""
        if (answer := self.answer(call)) != call.result:
            text = f"entry {index} was applied before, and with it {call.sql} gives {answer}:\n{attempt.text()}"
            raise Violation("no stale read", text)

    def rerun(self, attempt: Attempt, where: str, *, keep: bool, before: dict[str, Any] | None = None) -> None:
        execute = self.connection.execute
        if attempt.foreign_keys_off:
            execute("PRAGMA foreign_keys = OFF")
        execute("BEGIN")
        for call in attempt.calls:
            answer = self.answer(call)
            if call.result is not None and answer != call.result:
                text = f"at {where}, {call.sql} {call.parameters} gives {answer}:\n{attempt.text()}"
                raise Violation("serializable", text)
            if keep and call.inserts_into and answer[0] == "rows":
                ((key,),) = ast.literal_eval(answer[1])
                self.key_order.add(call.inserts_into, key, call.began_at, attempt)
        if before and before != _replicated(contents(self.connection)):
            raise Violation("no update lost", f"it made changes and no entry:\n{attempt.text()}")
        refusal = self.commit() if keep or attempt.ending is Ending.INTEGRITY else ""
        if self.connection.in_transaction:
            execute("ROLLBACK")
        execute("PRAGMA foreign_keys = ON")
        if bool(refusal) != (attempt.ending is Ending.INTEGRITY and not keep):
            raise Violation("serializable", f"at {where}, its COMMIT says {refusal or 'yes'}:\n{attempt.text()}")

    def answer(self, call: Call) -> Any:
        sql = call.sql % (("?",) * len(call.parameters)) if call.parameters else call.sql
        try:
            cursor = self.connection.execute(sql, call.parameters)
        except sqlite3.IntegrityError:
            return ("error", "IntegrityError")
        if cursor.description is None:
            return ("count", cursor.rowcount)
        return ("rows", repr(cursor.fetchall()))

    def commit(self) -> str:
        try:
            self.connection.execute("COMMIT")
        except sqlite3.IntegrityError as error:
            return str(error)
        return ""

    # Commands

    def rerun_group(self, entry: Entry, group: CallGroup, log_time: int) -> None:
        """12. Each call is run by itself, in a transaction of its own."""
        counters = self.workload.simulation.counters
        if group.term != entry.term:
            text = f"entry {entry.index} of term {entry.term} has calls that saw term {group.term}"
            raise Violation("a call ends in its term", text)
        counters["groups of several calls"] += len(group.calls) > 1
        for call in group.calls:
            counters["calls skipped"] += call.status == SKIPPED
            if call.status == SKIPPED:
                continue
            self.note_applied(key := call.header[KEY], entry)
            self.results[key] = call
            attempt = self.workload.proposed[key]
            if not _has_crashed(call) and not self.is_repeat(call, attempt) and self.rerun_call(entry, call, attempt):
                self.with_effect.add(key)
                if attempt.key:
                    keyed = IdempotencyName("", attempt.key).asking("command", attempt.command, attempt.arguments)
                    row = key_row(keyed, log_time, decrypt(call.result))
                    self.connection.execute(INSERT_KEY.replace("%s", "?"), row)

    def is_repeat(self, call: CallRecord, attempt: Attempt) -> bool:
        """Whether the call has got the result that is recorded under its idempotency key."""
        query = "SELECT 1 FROM raftlog_idempotencykey WHERE id = ? AND result = ?"
        if not attempt.key:
            return False
        return bool(self.connection.execute(query, (row_id("", attempt.key), decrypt(call.result))).fetchall())

    def rerun_call(self, entry: Entry, call: CallRecord, attempt: Attempt) -> bool:
        """Returns whether the call has succeeded."""
        command = commands.REGISTRY.get(attempt.command)
        assert command is not None
        has_succeeded = call.status == APPLIED
        result: Any = msgspec.msgpack.decode(decrypt(call.result))
        commands.database.execute, commands.database.notify = self.plain_executor(), lambda: None
        self.connection.execute("BEGIN")
        if attempt.command == "open_account" and has_succeeded:
            # Plain SQLite's counter also counts the upserts that added no row.
            self.connection.execute("DELETE FROM sqlite_sequence WHERE name = 'account'")
            self.connection.execute("INSERT INTO sqlite_sequence VALUES ('account', ?)", (result - 1,))
        if attempt.command in commands.INSERT_INTO and has_succeeded:
            self.key_order.add(commands.INSERT_INTO[attempt.command], result, attempt.began_at, attempt)
        error = ""
        answer = None
        try:
            answer = command.function(**attempt.arguments)
            error = self.commit()
        except (sqlite3.IntegrityError, commands.Refusal) as refusal:
            error = str(refusal)
        if self.connection.in_transaction:
            self.connection.execute("ROLLBACK")
        if bool(error) == has_succeeded or (answer != result and has_succeeded):
            text = f"entry {entry.index} gives {answer} {error!r}, in the cluster {result}:\n{attempt.text()}"
            raise Violation("serializable", text)
        return has_succeeded

    def plain_executor(self) -> Callable[..., list[Any]]:
        def execute(sql: str, *parameters: Any) -> list[Any]:
            return self.connection.execute(sql.replace("%s", "?"), parameters).fetchall()

        return execute

    # At the end

    def check_ending(self, attempt: Attempt) -> None:
        """6. An acknowledged entry is in the log exactly once. A refused one had no effect."""
        had_effect = [self.had_effect(key) for key in attempt.entries]
        if attempt.told and attempt.command and attempt.told != self.results[attempt.entries[-1]].result:
            raise Violation("acknowledged exactly once", f"the log has another result:\n{attempt.text()}")
        least, most = {Ending.APPLIED: (1, 1), Ending.UNKNOWN: (0, 1), Ending.OPEN: (0, 1)}.get(attempt.ending, (0, 0))
        if attempt.in_autocommit and attempt.ending is Ending.APPLIED and had_effect[-1] is False:
            least, most = 0, 0  # after a conflict, the repeated statement found nothing to change
        if not least <= had_effect.count(True) <= most:
            raise Violation("acknowledged exactly once", f"its entries had an effect: {had_effect}:\n{attempt.text()}")

    def check_keys(self) -> None:
        """6. Under one idempotency key one entry has an effect, and all callers get its result."""
        by_key: dict[str, list[Attempt]] = {}
        for attempt in self.workload.proposed.values():
            if attempt.key and attempt not in by_key.setdefault(attempt.key, []):
                by_key[attempt.key].append(attempt)
        for attempt in self.workload.attempts:
            if attempt.key and attempt not in by_key.setdefault(attempt.key, []):
                by_key[attempt.key].append(attempt)
        for key, attempts in by_key.items():
            effects = sum(self.had_effect(entry) is True for attempt in attempts for entry in attempt.entries)
            told = {decrypt(attempt.told) for attempt in attempts if attempt.told}
            if effects > 1 or len(told) > effects:
                text = "\n".join(attempt.text() for attempt in attempts)
                words = f"{effects} entries with the key {key} had an effect, and {sorted(told)} were told:\n{text}"
                raise Violation("once for each key", words)

    def had_effect(self, key: bytes) -> bool | None:
        """Whether the entry with this key changed anything, or None if it is not in the log."""
        return key in self.with_effect if key in self.applied else None

    def check_hooks(self) -> None:
        for key, runs in self.workload.hooks.runs.items():
            if runs > 1 or not self.had_effect(key):
                text = f"the hook has run {runs} times:\n{self.workload.proposed[key].text()}"
                raise Violation("a hook runs once, after the commit", text)

    def compare(self, end: dict[str, Any]) -> None:
        """3. Nothing is lost, and nothing else is there."""
        mine, theirs = _replicated(contents(self.connection)), _replicated(end)
        if mine != theirs:
            raise Violation("no update lost", f"plain SQLite against the cluster: {difference(mine, theirs)}")


def _has_crashed(call: CallRecord) -> bool:
    return call.status == FAILED and decrypt_failure(call.result) == decrypt_failure(CRASHED)


def _replicated(found: dict[str, Any]) -> dict[str, Any]:
    """The replicated tables only. Counters are left out, because an upsert that adds no row moves only SQLite's."""
    rows = {name: rows for name, rows in found.items() if name and is_replicated(name)}
    return {**rows, "": [each for each in found[""] if is_replicated(each[1])]}
