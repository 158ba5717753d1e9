"""Rewrites a statement that creates or attaches a partition, so that the bounds are the same on every host.

A bound may be any expression, such as now() or a call of the project's own function. PostgreSQL evaluates the
expression once, when the statement runs, which is later on the other hosts. Those hosts therefore get the constants
that the primary has stored.

Runs in the connection's thread, inside its transaction. Rule: the origin's rows.
"""

from typing import Final

from psycopg.sql import quote

from raftlog.backends.postgresql.sessions.aborting import refuse_and_abort
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.sql.files import load_sql
from raftlog.sql.large_statements import name_at
from raftlog.sql.tokens import Words

_SQL: Final = load_sql(__name__)

_UNKNOWN_PARTITION: Final = (
    "raftlog cannot find the bounds of partition {}, which the other hosts need. Create it in a statement of its own "
    "instead of inside CREATE SCHEMA"
)
_VOLATILE_FUNCTION: Final = (
    "the bounds of partition {} call the volatile function {}(), whose other effects the other hosts would miss. Call "
    "it first and pass its result, or declare it STABLE if it changes nothing"
)


def with_stored_bounds(session: Session, sql: str, words: Words) -> str:
    """Return a schema statement that has just run, with constants in its FOR VALUES clause if it has one.

    Raises NotReplicable, and aborts the transaction, if the partition cannot be identified or a bound may write.
    """
    clause = _find_clause(words)
    if clause is None:
        return sql
    name = _text(sql, words, _find_name(words, clause))
    for function in sorted(_calls(words, clause) & session.schema.code_names().functions):
        refuse_and_abort(session, _VOLATILE_FUNCTION.format(name, function))

    # A table inside CREATE SCHEMA is not on the search path, where another table may have the same name.
    is_in_new_schema = words.has(("CREATE",), ("SCHEMA",))
    rows = [] if is_in_new_schema else session.run(_SQL["stored_bounds"].format(name=quote(name)))[0]
    if not rows and words.has(("ALTER",), ("TABLE",), ("IF",), ("EXISTS",)):
        return sql  # the statement has done nothing, because its tables are missing
    if not rows:
        refuse_and_abort(session, _UNKNOWN_PARTITION.format(name))
    ((bounds,),) = rows
    if bounds is None:  # IF NOT EXISTS has found a table that is not a partition, as it will on every host
        return sql
    return f"{sql[: words.tokens[clause[0]].start]}{bounds} {sql[words.tokens[clause[-1]].stop :]}"


def _find_clause(words: Words) -> range | None:
    """Return the token positions of `FOR VALUES IN (…)` or `FOR VALUES FROM (…) TO (…)`.

    The third form, `FOR VALUES WITH (…)`, accepts only constants.
    """
    start = words.find(("FOR",), ("VALUES",), ("IN", "FROM"), ("(",))
    if start < 0:
        return None
    stop = words.behind_parentheses(start + 3)
    if words[start + 2] == "FROM":
        stop = words.behind_parentheses(stop + 1)
    return range(start, stop)


def _find_name(words: Words, clause: range) -> range:
    """Return the token positions of the name in `CREATE TABLE name PARTITION OF` or `ATTACH PARTITION name`."""
    stop = clause.start if words.has(("ALTER",), ("TABLE",)) else words.find(("PARTITION",), ("OF",))
    start = stop - 1
    while words[start - 1] == ".":
        start -= 2
    return range(start, stop)


def _calls(words: Words, clause: range) -> set[str]:
    return {name_at(words, position) for position in clause if words[position + 1] == "("}


def _text(sql: str, words: Words, positions: range) -> str:
    return "".join(sql[words.tokens[position].start : words.tokens[position].stop] for position in positions)
