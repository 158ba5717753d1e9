"""Finds an object that a schema statement has made, and that other hosts could not maintain (rule: same definitions).

Runs in the connection's thread, inside its transaction.
"""

from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.catalog.scope import Scope
from raftlog.backends.postgresql.catalog.settings import BY_INDEX, call, query
from raftlog.backends.postgresql.catalog.table_schema import IS_UNLOGGED
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, is_unlogged=IS_UNLOGGED, by_index=BY_INDEX)
FUNCTION: Final = _SQL["unreplicable_objects_function"]

_PROBLEMS: Final = {
    "reads setting": (
        "needs a setting of the database session, which other hosts lack when they repeat a row. Check the setting in "
        "a trigger or policy instead"
    ),
    "is unlogged": (
        "is unlogged, so it would be emptied on a host that crashes, but not on the others; remove UNLOGGED"
    ),
    "has reserved name": (
        "would be in no backup and could be dropped, because a restore gives names that begin with raftlog_replaced_ "
        "to the schemas that it discards. Choose another name"
    ),
    "needs temporary": "depends on a temporary object, which other hosts do not have. Make that object permanent",
}


def refusal(cursor: psycopg.Cursor[Any], scope: Scope) -> str:
    """Return why the statement that has just run must be rolled back, or "" if it may stay."""
    for name, problem in call(cursor, "raftlog.unreplicable_objects(%s::oid[])", scope.relations):
        return f"{name} {_PROBLEMS[problem]}"
    for (name,) in query(cursor, _SQL["disordered_heirs"]) if scope.is_whole else ():  # no smaller one has an heir
        return (
            f"{name} would have its inherited columns in another order than a restore gives them. Create it again with "
            "those columns first, or use partitions or a foreign key instead of INHERITS"
        )
    return ""
