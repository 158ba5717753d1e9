"""Reads a table's definitions from SQLite's pragmas, and from its CREATE statements where no pragma has them."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

from raftlog.backends.sqlite3.schema.columns import affinity
from raftlog.contrib.beside_default.moving.definitions.definition import Definition, Importance, foreign_key_text
from raftlog.contrib.beside_default.moving.tables import fetch, quoted
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Token, TokenKind, Words, sqlite_tokens

_SQL: Final = load_sql(__name__)
_TABLE_CONSTRAINTS: Final = ("CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN")


def read(alias: str, table: str) -> list[Definition]:
    sql = fetch(alias, _SQL["table"], [table])[0][0]
    clauses = list(_clauses(sql))
    collations = {each.name: each.text for each in clauses if each.kind == "collation of the column"}
    return [
        *_columns(alias, table),
        *clauses,
        *_indexes(alias, table, collations),
        *_foreign_keys(alias, table, _deferred_columns(sql)),
        *_triggers(alias, table),
    ]


def type_text(db_type: str) -> str:
    """Return the affinity of a declared type, which is all that SQLite takes from it."""
    name = affinity(db_type).lower()
    return "numeric" if name == "integer" else name  # the two affinities store the same values


def check_text(condition: str) -> str:
    """Return the text that read() gives to a check with this condition."""
    return _normalized(sqlite_tokens(f"({condition})"))


def _normalized(tokens: Sequence[Token]) -> str:
    """Join tokens, so that spaces, comments, and the case and quotes of names make no difference."""
    return " ".join(repr(each.text) if each.kind == TokenKind.STRING else each.text.lower() for each in tokens)


def _columns(alias: str, table: str) -> Iterator[Definition]:
    rows = fetch(alias, _SQL["columns"], [table])
    for name, db_type, is_not_null, default, _ in rows:
        yield Definition("type of the column", name, type_text(db_type), columns=(name,))
        if is_not_null:
            yield Definition("NOT NULL constraint of the column", name, "", columns=(name,))
        if default is not None and default.upper() != "NULL":
            yield Definition("default of the column", name, _normalized(sqlite_tokens(default)), columns=(name,))
    if key := tuple(name for name, *_, position_in_key in rows if position_in_key):
        yield Definition("primary key", "", ", ".join(key), columns=key)


def _clauses(sql: str) -> Iterator[Definition]:
    """Yield the checks, collations, generated columns, conflict clauses and options of a CREATE TABLE statement."""
    words = Words(sqlite_tokens(sql))
    if words[1] == "VIRTUAL":
        yield Definition("virtual table module", "", _normalized(words.tokens[words.find(("USING",)) :]))
        return
    start = words.find(("(",))
    end = words.behind_parentheses(start)
    for part in _split_at_commas(words.tokens[start + 1 : end - 1]):
        yield from _clauses_of_part(part, sql)
    for option in _split_at_commas(words.tokens[end:]):
        name = _normalized(option.tokens).upper()
        yield Definition("option", name, name, Importance.OPTIONAL if name == "WITHOUT ROWID" else Importance.ESSENTIAL)


def _split_at_commas(tokens: Sequence[Token]) -> Iterator[Words]:
    words, start = Words(tokens), 0
    commas = [position for position in words.at_top() if words[position] == ","]
    for end in (*commas, len(tokens)):
        if start < end:
            yield Words(tokens[start:end])
        start = end + 1


def _clauses_of_part(part: Words, sql: str) -> Iterator[Definition]:
    """Yield the clauses of one column's definition, or of one table constraint."""

    def name_at(position: int) -> str:
        token = part.tokens[position]
        return sql[token.start : token.stop] if token.kind == TokenKind.WORD else token.text

    column = "" if part[0] in _TABLE_CONSTRAINTS else name_at(0)
    columns = (column,) if column else ()
    for at in part.at_top():
        argument = _normalized(part.tokens[at + 1 : part.behind_parentheses(at + 1)])
        if part[at] == "CHECK":
            name = name_at(at - 1) if part[at - 2] == "CONSTRAINT" else column or argument.replace(" ", "")
            yield Definition("check constraint", name, argument, columns=columns)
        elif part[at] == "COLLATE" and part.text(at + 1) != "binary":
            yield Definition("collation of the column", column, part.text(at + 1), columns=columns)
        elif part[at] == "AS":
            yield Definition("expression of the column", column, argument, columns=columns)
        elif (part[at], part[at + 1]) == ("ON", "CONFLICT"):
            yield Definition("conflict clause", column or part[at + 2], _normalized(part.tokens[: at + 3]))


def _indexes(alias: str, table: str, collations: dict[str, str]) -> Iterator[Definition]:
    for name, is_unique, is_partial, sql in fetch(alias, _SQL["indexes"], [table]):
        keys = fetch(alias, _SQL["index_keys"], [name])
        is_plain = not is_partial and all(
            column is not None and collation.lower() == collations.get(column, "binary") and (is_unique or not descends)
            for column, collation, descends in keys
        )
        words = Words(sqlite_tokens(sql or ""))  # the index of a table's own constraint has no SQL
        yield Definition(
            "unique constraint" if is_unique else "index",
            name,
            _normalized(words.tokens[words.find(("(",)) :]) if sql else repr(keys),
            Importance.ESSENTIAL if is_unique else Importance.OPTIONAL,
            columns=tuple(column for column, *_ in keys) if is_plain else (),
            create_sql=(sql or _unique_index_sql(alias, table, keys),),
            drop_sql=(f"DROP INDEX {quoted(alias, name)}",) if sql else (),
        )


def _unique_index_sql(alias: str, table: str, keys: Sequence[Sequence[str]]) -> str:
    """Return the statement for an index that does the work of a table's own UNIQUE clause."""
    name = "_".join([table, *(column for column, *_ in keys), "uniq"])
    columns = ", ".join(f"{quoted(alias, column)} COLLATE {collation}" for column, collation, _ in keys)
    return f"CREATE UNIQUE INDEX {quoted(alias, name)} ON {quoted(alias, table)} ({columns})"


def _deferred_columns(sql: str) -> set[str]:
    """Return the columns of a CREATE TABLE statement that have a deferred foreign key, in lower case."""
    words = Words(sqlite_tokens(sql))
    start = words.find(("(",))
    parts = _split_at_commas(words.tokens[start + 1 : words.behind_parentheses(start) - 1])
    return {part.text(0) for part in parts if part.has(("INITIALLY",), ("DEFERRED",))}


def _foreign_keys(alias: str, table: str, deferred: set[str]) -> Iterator[Definition]:
    rows = fetch(alias, _SQL["foreign_keys"], [table])
    for (_, referenced, on_delete, on_update), group in groupby(rows, key=lambda row: row[:-1]):
        columns = tuple(row[-1] for row in group)
        text = foreign_key_text(columns, referenced, on_delete, on_update)
        yield Definition(
            "foreign key", ",".join(columns), text, columns=columns, is_deferred=columns[0].lower() in deferred
        )


def _triggers(alias: str, table: str) -> Iterator[Definition]:
    for name, sql in fetch(alias, _SQL["triggers"], [table]):
        drop = f"DROP TRIGGER {quoted(alias, name)}"
        yield Definition("trigger", name, _normalized(sqlite_tokens(sql)), create_sql=(sql,), drop_sql=(drop,))
