"""Takes the SQL out of the files of SQLite's tests, which are Tcl programs. Their expected results are not used."""

import re
import sqlite3
from typing import NamedTuple

BLOCK_OR_RESET = re.compile(
    r"\b(?:do_(?:exec|catch)sql_test\s+\S+|execsql2?|catchsql|db eval)\s*\{(?P<sql>[^{}]*)\}"
    r"|\b(?:reset_db|drop_all_tables|forcedelete test\.db)\b"
)
COMMENT = re.compile(r"(?m)^\s*(--|#).*$")
# Tcl's variables, values that differ between any two runs, and statements about the storage or the query plan.
LEFT_OUT = re.compile(
    r"\$|\brandom(blob)?\s*\(|'now'|\bcurrent_(time|date)|^(EXPLAIN|VACUUM)\b|\brootpage\b"
    r"|MATCH '\*reads'"  # the number of pages that FTS5 has read on this connection
    r"|^PRAGMA\s+(?!(main\.)?(foreign_key|defer_foreign_keys|legacy_alter_table|recursive_triggers|integrity_check"
    r"|table_x?info|index_))",
    re.IGNORECASE,
)


class Statement(NamedTuple):
    line: int  # on which its block begins
    sql: str


def statements_of(block):
    pending = ""
    for piece in COMMENT.sub("", block).split(";"):
        pending += piece + ";"
        if sqlite3.complete_statement(pending):
            if sql := pending.strip(" \t\n;"):
                yield sql
            pending = ""


def split(text):
    """Return the parts of a file, each of which starts with an empty database. A part is a list of statements."""
    parts = [[]]
    for found in BLOCK_OR_RESET.finditer(text):
        if found["sql"] is None:
            parts.append([])
            continue
        line = text.count("\n", 0, found.start()) + 1
        parts[-1] += [Statement(line, sql) for sql in statements_of(found["sql"]) if not LEFT_OUT.search(sql)]
    return [part for part in parts if part]
