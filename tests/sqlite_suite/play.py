"""Runs files on raftlog and on the stock backend, and notes each statement that ends differently."""

import re
import signal
import tempfile
import time
from contextlib import ExitStack, nullcontext, suppress
from pathlib import Path

from django.db import DatabaseError, connections

from raftlog.backends.transaction import State
from raftlog.client.effects import Effects
from tests.regression.play import Finding, Result, time_out
from tests.regression.sides import Break, differing
from tests.sqlite_suite.expected import is_expected
from tests.sqlite_suite.sides import OURS, STOCK, TIMEOUT, Sides, contents, set_up_django

# Mode -> the statement that begins a transaction around each block's writes, or "" to run them as they are.
MODES = {"deferred": "", "immediate": "BEGIN IMMEDIATE", "optimistic": "BEGIN"}
WRITE = re.compile(r"(INSERT|UPDATE|DELETE|REPLACE|WITH)\b", re.IGNORECASE)
QUERY = re.compile(r"(SELECT|VALUES|PRAGMA)\b", re.IGNORECASE)
BEGIN = re.compile(r"BEGIN(\s+TRANSACTION)?$", re.IGNORECASE)
REMOVES_ROWS = re.compile(r"DROP\s+TABLE", re.IGNORECASE)


def is_in_transaction(alias):
    connections[alias].ensure_connection()
    return connections[alias].connection.in_transaction


def send(alias, sql):
    """Return what is compared of a statement's outcome."""
    try:
        with connections[alias].cursor() as cursor:
            cursor.execute(sql)
            rows = sorted(map(repr, cursor.fetchall())) if cursor.description else None
            outcome = {"rows": rows, "count": cursor.rowcount}
    except Exception as error:  # noqa: BLE001  (it is compared)
        outcome = {"error": type(error).__name__, "message": str(error)}
    return outcome | {"in transaction": is_in_transaction(alias)}


class Player:
    """Sends the statements of one part to both sides."""

    def __init__(self, sides, result):
        self._sides, self._result, self._mode = sides, result, result.role
        self._work = nullcontext()  # in the optimistic mode, what a request has that would be retried
        self._wrapped_line = 0  # that of the block whose writes are in a transaction of the player's, or 0

    def play(self, statement):
        line, sql = statement
        if self._wrapped_line != line or not (WRITE.match(sql) or sql.upper().startswith("SELECT")):
            self._commit()
        if not is_in_transaction(STOCK):
            if REMOVES_ROWS.match(sql):
                self._sides.compare_hosts()
            if self._mode == "optimistic":
                self._work = Effects()
            if MODES[self._mode] and WRITE.match(sql):
                self._compare(line, MODES[self._mode])
                self._wrapped_line = line
        self._result.compared += 1
        self._compare(line, MODES[self._mode] if MODES[self._mode] and BEGIN.match(sql) else sql)

    def finish(self):
        self._commit()
        self._roll_back()
        self._sides.compare_hosts()

    def _commit(self):
        line, self._wrapped_line = self._wrapped_line, 0
        if line:
            self._compare(line, "COMMIT")
            self._roll_back()  # a deferred foreign key may have rejected the commit

    def _roll_back(self):
        for alias in (OURS, STOCK):
            connections[alias].rollback()

    def _compare(self, line, sql):
        with self._work:
            ours = send(OURS, sql)
            self._pause()
        self._sides.check_nodes()
        if ours.get("error") == "NotReplicable":  # the stock backend skips it, so both continue from the same state
            self._result.findings.append(Finding("refused", line, sql, ours["message"]))
            if ours["in transaction"] != is_in_transaction(STOCK):
                self._start_over()
            return
        stock = send(STOCK, sql)
        if "message" in stock and ours.get("message", "").startswith(stock["message"]):  # raftlog may say more
            ours["message"] = stock["message"]
        differences = differing(ours, stock)
        if not differences and not QUERY.match(sql):
            with self._work:
                differences = differing(*map(contents_of, (OURS, STOCK)))
        if differences:
            self._result.findings.append(Finding("differs", line, sql, f"raftlog, stock: {str(differences)[:3000]}"))
            if not QUERY.match(sql):
                self._start_over()
        elif "error" in stock:
            self._result.errors += 1

    def _pause(self):
        """A transaction without the write lock may be paused and redone at any time. Here, it always is."""
        transaction = connections[OURS].local_transaction
        with transaction.lock:
            if transaction.state is State.WRITING and transaction.cluster_lock.is_optimistic:
                transaction.pause()

    def _start_over(self):
        self._roll_back()
        self._wrapped_line = 0
        self._sides.copy_to_stock()


def contents_of(alias):
    try:
        return contents(connections[alias].connection)
    except DatabaseError as error:  # raftlog has aborted the transaction
        return {"": repr(error)}


def play_part(sides, part, result):
    """Return whether the cluster can be used for the next part."""
    player = Player(sides, result)
    try:
        for statement in part:
            signal.alarm(2 * TIMEOUT)
            player.play(statement)
        player.finish()
    except (Break, TimeoutError) as error:
        result.findings.append(Finding("break", statement.line, statement.sql, str(error)[:2000]))
        return False
    finally:
        signal.alarm(0)
    try:
        sides.empty()
    except DatabaseError:  # SQLite cannot drop a virtual table that it cannot open
        return False
    return True


def run_files(scripts, mode):
    """Yield the result of each file. Call this once in a process."""
    signal.signal(signal.SIGALRM, time_out)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        set_up_django(Path(directory))
        sides = stack.enter_context(Sides())
        for name, parts in scripts.items():
            result, began = Result(name, mode), time.monotonic()
            for part in parts:
                if not play_part(sides, part, result):
                    with suppress(AssertionError):  # about a node that has stopped, which the result has already
                        stack.close()
                    sides = stack.enter_context(Sides())
            result.seconds = time.monotonic() - began
            yield result


def show(result):
    lines = [
        f"{result.role} {result.name}: {result.compared} statements, {result.count('refused')} refused, "
        f"{result.count('differs')} differ, {result.seconds:.0f} s"
    ]
    for finding in result.findings:
        if not is_expected(finding):
            lines.append(f"  {result.name}:{finding.line} {finding.kind}: {' '.join(finding.sql.split())[:200]}")
            lines.append(f"      {finding.detail[:600]}")
    print("\n".join(lines), flush=True)


def run_mode(scripts, mode):
    results = []
    for result in run_files(scripts, mode):
        show(result)
        results.append(result)
    return results
