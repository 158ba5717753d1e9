"""Asks SQLite whether every host would get the same rows from a statement (rule: large statements).

EXPLAIN lists all that a statement does, including its defaults, constraints, triggers and foreign key actions. Callers
are inside the transaction's internal(), and have dropped the capture triggers.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from functools import cache
from typing import Any, Final, NamedTuple

from raftlog.apply.transactions.table_schema import is_replicated, quoted
from raftlog.apply.transactions.write_set import Replay, Selection
from raftlog.backends.sqlite3.capture.virtual_tables import as_stored
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.sql.statement_pragmas import read_pragmas
from raftlog.django_internals.sqlite_functions import register
from raftlog.sql.large_statements import AGGREGATES, OPERATIONS, name_at, proved_columns, with_clock_read
from raftlog.sql.tokens import TokenKind, Words, sqlite_tokens
lazy from raftlog.backends.sqlite3.capture.conversions import converted_columns  # few statements need it

_DETERMINISTIC: Final = 0x800  # SQLITE_DETERMINISTIC
# SQLite calls these deterministic, although they can read the clock or the host's time zone.
_DATES: Final = frozenset({"date", "time", "datetime", "julianday", "strftime", "unixepoch", "timediff"})
_MAIN_DATABASE: Final = 0  # its number in EXPLAIN
_ROWID_NAMES: Final = frozenset({"rowid", "_rowid_", "oid"})


class Program(NamedTuple):
    """What EXPLAIN shows about a statement that gives the same result on every host."""

    reads: set[str]  # tables
    indexed: set[str]  # the ones that the statement reads through an index
    python_functions: set[str]  # the functions that the statement calls and that are not built into SQLite


class _Function(NamedTuple):
    """One row of PRAGMA function_list."""

    name: str
    is_builtin: int
    kind: str  # "s" for a scalar function
    encoding: str
    argument_count: int
    flags: int


def as_replay(cursor: sqlite3.Cursor, schema: Schema, sql: str, parameters: Any, table: str) -> Replay | None:
    """Return the statement as a step that every host can run, or None if its rows must be replicated instead.

    The step does not have its proof yet.
    """
    words = Words(sqlite_tokens(sql))
    target = schema.find(table)
    if target is None or target.resolves:
        return None
    columns = proved_columns(words, target, schema.find)
    if columns is None:
        return None
    names = {words.text(position) for position in range(len(words))}
    if names & _ROWID_NAMES or names & {view.lower() for view in schema.virtual_tables.views}:
        return None
    sql = with_clock_read(
        sql, words, _clock_calls(words), lambda call: cursor.execute(f"SELECT quote({call})").fetchone()[0]
    )
    parameters = as_stored(cursor, parameters)
    program = _program_of(cursor, sql, parameters)
    if program is None or (words[0] != "DELETE" and converted_columns(words, parameters, target, schema)):
        return None
    if words[0] == "INSERT" and _may_generate_keys(words, target, schema):
        if (order := _order_by_key(words, schema, program)) is None:
            return None
        sql += order
    # With a selection, capture/proof.py evaluates the WHERE clause a second time. That is slow if the clause calls
    # Python.
    is_cheap = _is_rowid(target) and not program.python_functions
    selection = _selection_of(sql) if is_cheap and isinstance(parameters, (list, tuple)) else None
    operation, reads = OPERATIONS[words[0]], sorted(program.reads)
    return Replay(table, operation, sql, parameters, read_pragmas(cursor), reads, columns, selection=selection)


def _order_by_key(words: Words, schema: Schema, program: Program) -> str | None:
    """Return the SQL that makes an INSERT … SELECT number its rows on every host as on the origin, or None."""
    source = _source_of(words, schema)
    if source is None or not _is_rowid(source):
        return None
    # Rows that tie come in the order of the origin's plan, which is that of the key unless that plan uses an index.
    if source.name in program.indexed:
        return None
    key = f"{quoted(source.name)}.{quoted(source.first_key_column)}"
    is_ordered = any(words[at] == "ORDER" for at in words.at_top())
    return f", {key}" if is_ordered else f" ORDER BY {key}"


def _selection_of(sql: str) -> Selection | None:
    """Return the WHERE clause of a statement that deletes the rows of its table, or sets only constants in them.

    A query with that clause must find the same rows. A subquery rules that out, because the subquery may see the
    changes.
    """
    words = Words(sqlite_tokens(sql))
    numbered = any(words[at] == "?" and words[at + 1].isdigit() for at in range(len(words)))
    if numbered or words.has(("SELECT", "ORDER", ":", "@", "$")):
        return None
    if words[0] == "DELETE":
        at = 3  # after DELETE FROM table
    elif words[0] == "UPDATE" and words[2] == "SET":
        at = 2  # move past each `SET column = constant` or `, column = constant`
        while words[at] in ("SET", ",") and words[at + 2] == "=" and _is_constant(words, at + 3):
            at += 4
    else:
        return None
    if at < len(words) and words[at] != "WHERE":
        return None
    where = sql[words.tokens[at].start :] if at < len(words) else ""
    parameters_before = [position for position in range(at) if words[position] == "?"]
    return Selection(where, len(parameters_before))


def _is_constant(words: Words, at: int) -> bool:
    return words[at] in ("?", "NULL") or words[at].isdigit() or words.tokens[at].kind == TokenKind.STRING


def copies_only(cursor: sqlite3.Cursor, schema: Schema, sql: str, parameters: Any, table: str) -> bool:
    """Return whether an INSERT … SELECT of a schema editor gives the same rows on each host."""
    words, target = Words(sqlite_tokens(sql)), schema.find(table)
    return (
        target is not None
        and proved_columns(words, target, schema.find) is not None
        and not _may_generate_keys(words, target, schema)
        and _program_of(cursor, sql, parameters) is not None
    )


def _clock_calls(words: Words) -> Iterator[range]:
    """Yield the positions of each CURRENT_TIMESTAMP, and of each STRFTIME('…', 'now') in the form of Django's Now()."""
    for at in range(len(words)):
        if words[at] == "CURRENT_TIMESTAMP":
            yield range(at, at + 1)
        elif (
            words[at] == "STRFTIME"
            and [words.text(at + n) for n in (3, 4, 5)] == [",", "now", ")"]
            and words.tokens[at + 2].kind == words.tokens[at + 4].kind == TokenKind.STRING
        ):
            yield range(at, at + 6)


def _program_of(cursor: sqlite3.Cursor, sql: str, parameters: Any) -> Program | None:
    """Return what EXPLAIN shows about a statement.

    Return None if the statement runs a trigger, or uses a function or table that may differ between hosts.
    """
    # In SQLite 3.40, a cached EXPLAIN misses another connection's schema change, so each has a text of its own.
    opcodes = cursor.execute(f"EXPLAIN /* {os.urandom(8).hex()} */ {sql}", parameters).fetchall()
    trees = {
        page: (kind, table)
        for page, kind, table in cursor.execute("SELECT rootpage, type, tbl_name FROM main.sqlite_master")
    }
    portable = _portable_functions()
    portable_names = {function.name for function in portable}
    portable_names -= {function.name for function in _functions(cursor) - portable}  # the application may redefine any
    python_names = {function.name for function in portable if not function.is_builtin}
    program = Program(set(), set(), set())
    # EXPLAIN's columns are the address, the opcode and its operands P1 to P5, whose meaning depends on the opcode.
    for _, opcode, _, page, database, described, *_ in opcodes:
        if opcode in ("Program", "VOpen", "VUpdate"):  # a trigger, a foreign key action or a virtual table
            return None
        if opcode.startswith(("Function", "PureFunc", "AggStep")):
            name = str(described).partition("(")[0].lower()
            is_portable = name.upper() in AGGREGATES if opcode.startswith("AggStep") else name in portable_names
            if not is_portable:
                return None
            if name in python_names:
                program.python_functions.add(name)
        elif opcode in ("OpenRead", "ReopenIdx"):
            kind, table = trees.get(page, ("", "")) if database == _MAIN_DATABASE else ("", "")
            if is_replicated(table) and table:
                program.reads.add(table)
                if kind == "index":
                    program.indexed.add(table)
            elif table != "sqlite_sequence":  # which AUTOINCREMENT reads
                return None
    return program


def _functions(cursor: sqlite3.Cursor) -> frozenset[_Function]:
    """Return the connection's scalar functions."""
    functions = map(_Function._make, cursor.execute("PRAGMA function_list").fetchall())
    return frozenset(function for function in functions if function.kind == "s")


@cache
def _portable_functions() -> frozenset[_Function]:
    """Return the deterministic functions that every connection of Django has."""
    with closing(sqlite3.Connection(":memory:")) as connection:
        register(connection)
        found = _functions(connection.cursor())
    return frozenset(each for each in found if each.flags & _DETERMINISTIC and each.name not in _DATES)


def _is_rowid(table_schema: SQLiteTable) -> bool:
    return bool(table_schema.autoincrement or table_schema.rowid_key)


def _source_of(words: Words, schema: Schema) -> SQLiteTable | None:
    """Return the table of an INSERT … SELECT that has just one, without an alias."""
    at = next((position for position in words.at_top() if words[position] == "FROM"), None)
    if at is None or (at + 2 < len(words) and words[at + 2] not in ("WHERE", "ORDER", ";")):
        return None
    return schema.find(name_at(words, at + 1))


def _may_generate_keys(words: Words, target: SQLiteTable, schema: Schema) -> bool:
    """Return whether SQLite may number the new rows, in the order in which it happens to select them."""
    if not _is_rowid(target):
        return False
    source, top = _source_of(words, schema), list(words.at_top())
    start = words.find(("(",))
    select = next(position for position in top if words[position] == "SELECT")
    # The columns that the INSERT lists, in which every other token is a comma.
    listed = [words.text(at) for at in range(start + 1, select - 1, 2)] if 0 <= start < select else []
    key = target.first_key_column.lower()
    if source is None or source.hidden_key or key not in listed:
        return True
    # The key is given if the matching item of the SELECT is exactly the source's key, which is never NULL.
    items = [at + 1 for at in top if at == select or (at > select and words[at] == ",")]
    item = items[listed.index(key)] if len(items) == len(listed) else len(words)
    is_source_key = words.text(item) in [source.columns[position].lower() for position in source.key]
    return not (is_source_key and words[item + 1] in (",", "FROM"))
