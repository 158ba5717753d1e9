"""Suspends the PostgreSQL constraints that may reject a row which the primary has accepted (rule: repeated checks).

PostgreSQL evaluates a CHECK constraint whenever a row is written, also on a replica and during a restore, and has no
setting that turns this off. The result can differ from the primary's if the constraint is NOT VALID, or if it
reads the clock, a setting or another table. Such a constraint is therefore dropped, and added again in the
same transaction.

The functions are stateless, and run in the caller's transaction.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

import psycopg
import psycopg.sql

from raftlog.apply.failures import is_refusal
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Words, postgresql_tokens

_SQL: Final = load_sql(__name__)
_MAY_UPDATE_CATALOG: Final = "SELECT has_table_privilege('pg_catalog.pg_constraint', 'UPDATE')"


class ConstraintName(NamedTuple):
    """Identifies a constraint. The fields are SQL."""

    kind: str  # TABLE or DOMAIN
    owner: str  # the table or domain that has the constraint
    name: str

    @property
    def alter(self) -> str:
        return f"ALTER {self.kind} {self.owner}"


class Constraint(NamedTuple):
    """What is needed to add a constraint again."""

    named: ConstraintName
    definition: str
    comment: str | None
    is_valid: bool
    is_local: bool  # False if its table only inherits the constraint


@contextmanager
def suspended(cursor: psycopg.Cursor[Any], tables: Sequence[int]) -> Iterator[bool]:
    """Suspend the constraints that may reject old rows of the tables with these OIDs, until the block ends.

    Yield whether any constraint was suspended.
    """
    ((search_path,),) = cursor.execute("SHOW search_path").fetchall()
    rows = cursor.execute(_SQL["unreliable_constraints"], {"tables": list(tables)}).fetchall()
    constraints = [Constraint(ConstraintName(*row[:3]), *row[3:]) for row in rows]  # parents before their children
    local = [constraint for constraint in constraints if constraint.is_local]
    for constraint in local:
        cursor.execute(f"{constraint.named.alter} DROP CONSTRAINT {constraint.named.name}".encode())
    yield bool(constraints)
    if not constraints:
        return
    # The definitions were read under this search path, which the block may have changed.
    cursor.execute("SELECT set_config('search_path', %s, true)", [search_path])
    for named, definition, *_ in reversed(local):
        condition = definition.removesuffix(" NOT VALID")
        cursor.execute(f"{named.alter} ADD CONSTRAINT {named.name} {condition} NOT VALID".encode())
    for named, _, comment, is_valid, _ in constraints:
        if comment is not None:
            owner = f"DOMAIN {named.owner}" if named.kind == "DOMAIN" else named.owner
            cursor.execute(f"COMMENT ON CONSTRAINT {named.name} ON {owner} IS {psycopg.sql.quote(comment)}".encode())
        if is_valid:
            _mark_valid(cursor, named)


def write_rows(cursor: psycopg.Cursor[Any], table: int, write: Callable[[], object]) -> None:
    """Call `write`, and if the database rejects the rows, call it again with the table's constraints suspended."""
    if (error := attempt(cursor, write)) is not None:
        with suspended(cursor, [table]) as is_suspended:
            if not is_suspended:
                raise error
            write()


def run_statement(cursor: psycopg.Cursor[Any], sql: str, execute: Callable[[str], object]) -> None:
    """Run a schema statement. One that only adds a CHECK or validates a constraint succeeds whatever the rows are."""
    error = attempt(cursor, partial(execute, sql))
    if error is not None and not _run_without_validation(cursor, sql, execute):
        raise error


def _run_without_validation(cursor: psycopg.Cursor[Any], sql: str, execute: Callable[[str], object]) -> bool:
    """Add a CHECK, or validate one or a foreign key, although rows violate it. Return False for any other `sql`."""
    words = Words(postgresql_tokens(sql))
    top = [position for position in words.at_top() if words[position] != ";"]
    keywords = [words[position] for position in top]
    if keywords[:2] not in (["ALTER", "TABLE"], ["ALTER", "DOMAIN"]) or "," in keywords:
        return False
    if keywords[-3:-1] == ["VALIDATE", "CONSTRAINT"]:
        # ALTER TABLE [IF EXISTS] [ONLY] owner VALIDATE CONSTRAINT name
        first = next(position for position in top[2:] if words[position] not in ("IF", "EXISTS", "ONLY"))
        owner = sql[words.tokens[first].start : words.tokens[top[-4]].stop]
        name = sql[words.tokens[top[-1]].start : words.tokens[top[-1]].stop]
        named = ConstraintName(kind=keywords[1], owner=owner, name=name)
        found = cursor.execute(_SQL["constraints_to_validate"], named._asdict()).fetchall()
    elif "CHECK" in keywords and words.has(("ADD",), ("CHECK", "CONSTRAINT")):
        found = _add_not_valid(cursor, sql, execute)
    else:
        return False
    for row in found:
        _mark_valid(cursor, ConstraintName(*row))
    return bool(found)


def restore_foreign_key(cursor: psycopg.Cursor[Any], sql: str) -> None:
    """Add a foreign key of a dump, even if a reference dangles, as one can after a load with disabled triggers."""

    def execute(text: str) -> None:
        cursor.execute(text.encode())

    if (violation := attempt(cursor, partial(execute, sql))) is None:
        return
    try:
        added = _add_not_valid(cursor, sql, execute)
    except psycopg.errors.WrongObjectType:  # a partitioned table, before PostgreSQL 18
        raise violation from None
    for row in added:
        _mark_valid(cursor, ConstraintName(*row))


def _add_not_valid(cursor: psycopg.Cursor[Any], sql: str, execute: Callable[[str], object]) -> list[Any]:
    """Return the constraints that `sql` has added. They may have no names, and so are found in the catalog."""
    before = set(cursor.execute(_SQL["not_valid_constraints"]).fetchall())
    words = Words(postgresql_tokens(sql))
    last = max(position for position in range(len(words)) if words[position] != ";")
    execute(f"{sql[: words.tokens[last].stop]} NOT VALID")
    return [row for row in cursor.execute(_SQL["not_valid_constraints"]).fetchall() if row not in before]


def _mark_valid(cursor: psycopg.Cursor[Any], named: ConstraintName) -> None:
    """Mark a constraint as valid in the catalog, without checking the rows.

    Only a superuser may do that. Any other role runs VALIDATE CONSTRAINT, so a violated constraint stays NOT VALID.
    """
    if cursor.execute(_MAY_UPDATE_CATALOG).fetchall()[0][0]:
        cursor.execute(_SQL["mark_valid"], named._asdict())
    else:
        attempt(cursor, partial(cursor.execute, f"{named.alter} VALIDATE CONSTRAINT {named.name}".encode()))


def attempt(cursor: psycopg.Cursor[Any], run: Callable[[], object]) -> psycopg.Error | None:
    """Call `run` in a savepoint. If the database rejects one of its statements, roll back and return the error."""
    cursor.execute("SAVEPOINT raftlog_attempt")
    try:
        run()
    except psycopg.Error as error:
        if not is_refusal(error):
            raise
        cursor.execute("ROLLBACK TO raftlog_attempt; RELEASE raftlog_attempt")
        return error
    cursor.execute("RELEASE raftlog_attempt")
    return None
