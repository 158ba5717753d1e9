"""Runs one file on raftlog and on the stock backend, and notes each statement that ends differently."""

import re
import signal
import time
from contextlib import ExitStack
from dataclasses import dataclass, field

import psycopg
from django.db import connections

from tests.regression.scripts import COPY_IN, FLAGS, RECONNECT, Statement
from tests.regression.sides import STOCK, TIMEOUT, Break, Sides, differing_from_stock

ALIASES = ("default", *STOCK)
ON_ROLES = re.compile(r"(CREATE|ALTER|DROP)\s+(ROLE|GROUP|USER(?!\s+MAPPING))\b|(GRANT|REVOKE)\b(?!.*\bON\b)", FLAGS)
AUTHORIZATION = re.compile(r"^((?:RE)?SET\s+(?:LOCAL\s+)?)SESSION\s+AUTHORIZATION", FLAGS)
# The tables are compared before these, because afterwards a difference could be gone.
REMOVES_ROWS = re.compile(r"DROP\s+(TABLE|SCHEMA|OWNED|MATERIALIZED)|TRUNCATE", FLAGS)


@dataclass
class Finding:
    kind: str  # "refused", "differs", "tables" (they differ from the stock backend's) or "break"
    line: int
    sql: str
    detail: str


@dataclass
class Result:
    name: str
    role: str
    compared: int = 0  # statements
    errors: int = 0  # those of them that fail on both sides in the same way
    seconds: float = 0.0
    findings: list[Finding] = field(default_factory=list)

    def count(self, *kinds):
        return sum(finding.kind in kinds for finding in self.findings)


def status_of(alias):
    raw = connections[alias].connection
    return raw.info.transaction_status.name if raw else "IDLE"


def send(alias, sql, data=""):
    """Return what is compared of a statement's outcome, and its error message."""
    outcome, message = {"error": None, "count": None, "rows": None}, ""
    try:
        with connections[alias].cursor() as cursor:
            if re.match(r"COPY\b.*\bSTD(IN|OUT)\b", sql, FLAGS):
                with cursor.copy(sql) as copy:
                    rows = copy.write(data) if COPY_IN.match(sql) else [bytes(row) for row in copy]
            else:
                cursor.execute(sql)
                rows = cursor.fetchall() if cursor.description else None
            if not sql.upper().startswith("EXPLAIN"):  # plans depend on each server's statistics
                outcome |= {"count": max(cursor.rowcount, 0), "rows": rows and sorted(map(repr, rows))}
    except Exception as error:  # noqa: BLE001  (it is compared)
        state = getattr(error, "sqlstate", None) or getattr(error.__cause__, "sqlstate", None)
        outcome["error"], message = state or type(error).__name__, str(error)[:300]
    return outcome | {"status": status_of(alias)}, message


def compare(statement, result):
    line, sql, data = statement
    ours, message = send("default", sql, data)
    if ours["error"] == "NotReplicable":  # the stock backend skips it, so that both continue from the same state
        result.findings.append(Finding("refused", line, sql, message))
        for alias in STOCK if ours["status"] == "INERROR" else ():
            send(alias, "SELECT 1 / 0")
    else:
        (stock, stock_message), (control, _) = (send(alias, sql, data) for alias in STOCK)
        if differences := differing_from_stock(ours, stock, control):
            detail = f"raftlog, stock: {[message, stock_message]} {str(differences)[:3000]}"
            result.findings.append(Finding("differs", line, sql, detail))
        elif line and stock["error"]:
            result.errors += 1
    if ours["status"] == "UNKNOWN":
        connections.close_all()
    elif ours["status"] != status_of("stock"):
        for alias in ALIASES:
            send(alias, "ROLLBACK")


def play(sides, statement, result):
    if statement.sql == RECONNECT:
        connections.close_all()
    elif ON_ROLES.match(statement.sql):
        sides.change_roles(statement.sql)
    else:
        if sides.role == "owner":  # only a superuser can become another user
            statement = statement._replace(sql=AUTHORIZATION.sub(r"\1ROLE", statement.sql))
        result.compared += bool(statement.line)
        compare(statement, result)
        sides.check_nodes()


def time_out(*_):
    signal.alarm(1)  # again, if cleaning up waits too
    raise Break(f"no answer after {2 * TIMEOUT} s")


def run_file(name, statements, role, ports):
    """Run the statements on a new cluster until it breaks. Call this once in a process."""
    result, began = Result(name, role), time.monotonic()
    signal.signal(signal.SIGALRM, time_out)
    with ExitStack() as stack:
        sides, last = Sides(stack, ports, role, name), Statement(0, "")

        def compare_relations():
            if differences := sides.compare_relations():
                result.findings.append(Finding("tables", last.line, last.sql, f"raftlog, stock: {differences}"))

        try:
            for statement in statements:
                signal.alarm(2 * TIMEOUT)
                is_due = REMOVES_ROWS.match(statement.sql) and not last.sql.upper().startswith("DROP")
                if is_due and status_of("stock") == "IDLE":
                    compare_relations()
                last = statement
                play(sides, statement, result)
            connections.close_all()
            compare_relations()
            sides.compare_schemas()
        except (Break, psycopg.Error) as error:
            result.findings.append(Finding("break", last.line, last.sql, str(error)[:2000]))
        finally:
            signal.alarm(0)
    result.seconds = time.monotonic() - began
    return result
