"""The settings of the database session that applies entries: no triggers, no capture, and rows as canonical text.

A transaction normally sets them with SET LOCAL. Between transactions that are sent as one message (batching_cursor.py),
they stay in the session instead.

This runs in the connection's thread, without a lock.
"""

from collections.abc import Mapping
from typing import Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.capture.triggers import SWITCH_OFF
from raftlog.backends.postgresql.catalog.settings import set_all
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.own_objects.setup import SET_CANONICAL
from raftlog.backends.postgresql.sql.row_text import CANONICAL

# With row_security off, a policy that applies to the node raises an error instead of hiding rows.
_FOR_ENTRIES: Final = (
    f"{SET_CANONICAL}; SET LOCAL session_replication_role = replica; SET LOCAL row_security = off; {SWITCH_OFF}"
)
# These stay in the session, because setting session_replication_role in each transaction would discard all query plans.
# A plan that is kept must still be fast after its table has grown, so the planner is made to use indexes.
_FOR_PIPELINE: Final = CANONICAL | {
    "role": "none",
    "session_replication_role": "replica",
    "raftlog.capture": "off",
    "row_security": "off",
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "plan_cache_mode": "force_generic_plan",
    "jit": "off",
}
# Sets settings for the session, and returns their earlier values. Parameters: arrays of the names and the new values.
_SWAP: Final = """
SELECT name, coalesce(current_setting(name, true), ''), set_config(name, value, false)
FROM unnest(%s::text[], %s::text[]) AS given (name, value)"""
# Parameter: an array of schemas.
_SET_PATH: Final = """
SELECT set_config('search_path', array_to_string(ARRAY(SELECT quote_ident(unnest(%s::text[]))), ','), true)"""


class SessionSettings:
    """Remembers what is in effect, so that most entries need no statement for their settings."""

    def __init__(self, cursor: BatchingCursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema
        # Whether the settings for entries are certainly in effect.
        self.are_set = False
        # The search path while `are_set`, in the form of SearchPath.schemas, or None if it is unknown.
        self.path: str | None = None
        # The values that set_for_session() has replaced, until reset_session().
        self._replaced: dict[str, str] = {}

    def set_for_transaction(self) -> None:
        if not self.are_set:
            path = quoted(self._schema.project_schema)
            self._cursor.execute(f"{_FOR_ENTRIES}; SET LOCAL search_path = {path}".encode())
            self.are_set = True
            self.path = self._schema.default_path

    def set_path(self, schemas: str) -> None:
        self._cursor.defer(_SET_PATH, (schemas,))
        self.path = schemas

    def switch_to_origin(self, settings: Mapping[str, str]) -> None:
        """Use the settings under which a statement ran on the primary, until switch_back()."""
        set_all(self._cursor, settings)
        self.are_set = False

    def switch_back(self) -> None:
        """Restore the settings for entries after switch_to_origin(), except for the search path.

        The statement's path stays in effect, because rows of the tables that it has altered may be rewritten next.
        """
        self._cursor.execute(_FOR_ENTRIES.encode())
        self.are_set = True
        self.path = None

    @property
    def are_in_session(self) -> bool:
        return bool(self._replaced)

    def set_for_session(self) -> None:
        """Put the settings for entries into effect for the whole database session.

        Call this outside a transaction, before each one that is pipelined.
        """
        if not self._replaced:
            self._replaced = self._swap(_FOR_PIPELINE | {"search_path": quoted(self._schema.project_schema)})
        self.are_set = True
        self.path = self._schema.default_path

    def reset_session(self) -> None:
        self._swap(dict(reversed(self._replaced.items())))
        self._replaced = {}

    def _swap(self, settings: Mapping[str, str]) -> dict[str, str]:
        rows = self._cursor.execute(_SWAP, (list(settings), list(settings.values()))).fetchall()
        return {name: before for name, before, _ in rows}
