"""CREATE INDEX CONCURRENTLY: every node builds the index ahead of the log (rule: concurrent indexes).

The nodes build it under a temporary name (index_builder.py). A schema entry then renames it, which takes no time
and no lock on the table. A host that has no such index builds one when it applies that entry.

DROP INDEX CONCURRENTLY is the reverse: an entry gives the index a temporary name, and then the primary drops it. The
other nodes drop theirs in the background, as the primary's node does if the application dies first.
"""

from __future__ import annotations

import logging
import os
import warnings
from typing import Any, Final

import msgspec
import psycopg
from psycopg.sql import SQL, Literal

from raftlog.backends.postgresql.apply.unblocker import Unblocker, parameters_of
from raftlog.backends.postgresql.catalog.computed import UNFINISHED_INDEX
from raftlog.backends.postgresql.sql.statements import without_concurrently
from raftlog.conf import load_settings
from raftlog.exceptions import RaftlogError, RaftlogWarning
from raftlog.operations.ask import ask
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import TokenKind, Words, postgresql_tokens
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

REQUEST: Final = "build_index"
# A node responds with one of these two statuses, or with the reason why it could not build the index.
BUILDING: Final = "building"
BUILT: Final = ""
ASK_TIMEOUT: Final = 30.0  # seconds for this host's node to ask all others
MIN_PAUSE: Final = 0.05  # seconds between requests. The pause grows to MAX_PAUSE
MAX_PAUSE: Final = 1.0
_NOT_PLAIN_DROP: Final = "it is not a plain DROP of an index that enforces nothing"
_SQL: Final = load_sql(__name__, unfinished_prefix=UNFINISHED_INDEX)


class Build(msgspec.Struct, frozen=True):
    """A request that a node build an index."""

    temporary: str  # the index's name until an entry adopts it
    sql: str  # the CREATE INDEX CONCURRENTLY, with that name
    settings: dict[str, str]  # of the migration's session
    after: int  # the log index that the node must have applied first


class ConcurrentIndex:
    """A statement with CONCURRENTLY. If `reason_to_lock` is set, it says why the statement has to lock its table."""

    def __init__(self, sql: str) -> None:
        self._sql = sql
        self._temporary = UNFINISHED_INDEX + os.urandom(8).hex()
        words = Words(postgresql_tokens(sql))
        # CREATE INDEX CONCURRENTLY [IF NOT EXISTS] name
        has_if_not_exists = words[3] == "IF" and words[4] == "NOT"
        self._name = words.tokens[6 if has_if_not_exists else min(3, len(words) - 1)]
        self._table = _table_in(sql, words)
        self.drop_sql = ""  # drops the index under its temporary name. rename_sql() sets it
        self.reason_to_lock = ""
        if words[0] != "CREATE":
            self.reason_to_lock = "only an index can be built ahead of the log"
        elif words[1] == "UNIQUE":
            self.reason_to_lock = "all hosts must begin to enforce a unique index at the same log entry"
        elif words[3] == "ON":
            self.reason_to_lock = "the index has no name. Give it one"

    def exists(self, cursor: psycopg.Cursor[Any]) -> bool:
        """Return whether the name is taken, so that the statement will fail or do nothing."""
        name = self._name.text.lower() if self._name.kind == TokenKind.WORD else self._name.text
        return bool(cursor.execute(_SQL["name_is_taken"], (name, self._table)).rowcount)

    def rename_sql(self, cursor: psycopg.Cursor[Any]) -> str:
        """For a DROP, return the statement that gives the index its temporary name.

        Returns "" if the index does not exist, or if dropping it needs a lock on its table.
        """
        words = Words(postgresql_tokens(self._sql))
        # DROP INDEX CONCURRENTLY [IF EXISTS] name
        position = min(5 if words[3] == "IF" else 3, len(words) - 1)
        name = self._sql[words.tokens[position].start :].rstrip("; \n")
        if words[1] != "INDEX" or words.has(("CASCADE", "RESTRICT", ",")):
            self.reason_to_lock = _NOT_PLAIN_DROP
            return ""
        found = cursor.execute(_SQL["index_to_drop"], (name,)).fetchone()
        if found is None:  # the statement will fail or do nothing
            self.reason_to_lock = ""
            return ""
        schema, needs_lock = found
        if needs_lock:
            self.reason_to_lock = _NOT_PLAIN_DROP
            return ""
        self.drop_sql = f"DROP INDEX CONCURRENTLY IF EXISTS {schema}.{self._temporary}"
        return f"ALTER INDEX {name} RENAME TO {self._temporary}"

    def build(self, settings: dict[str, str], after: int) -> dict[str, str]:
        """Have all nodes build the index, and wait for them. Returns the reason for each node that has failed.

        If this host's node is among them, `reason_to_lock` is set.
        """
        sql = self._sql[: self._name.start] + self._temporary + self._sql[self._name.stop :]
        arguments = {"build": Build(self._temporary, sql, settings, after), "everywhere": True}
        node = load_settings()
        pause = MIN_PAUSE
        try:
            while True:
                statuses = ask(node, REQUEST, arguments, timeout=ASK_TIMEOUT)
                if BUILDING not in statuses.values():
                    break
                clock.sleep(pause)
                pause = min(1.5 * pause, MAX_PAUSE)
        except (RaftlogError, OSError) as error:
            statuses = {node.node_id: str(error)}
        if failure := statuses.get(node.node_id):
            self.reason_to_lock = f"this host's node could not build the index ({failure})"
        return {node_id: status for node_id, status in statuses.items() if status != BUILT}

    def adoption_sql(self, connection: psycopg.Connection[Any]) -> str:
        """Return the statement that gives the built index its real name, or builds it on a host that has none."""
        name = self._sql[self._name.start : self._name.stop]
        code = SQL(_SQL["adopt_index"]).format(
            temporary=self._temporary, name=name, create=without_concurrently(self._sql)
        )
        return f"DO {Literal(code.as_string(connection)).as_string(connection)}"

    def warn(self, reason: str, node_id: str = "") -> None:
        where = f" on host {node_id}" if node_id else ""
        warnings.warn(f"CONCURRENTLY is ignored{where}, because {reason}: {self._sql}", RaftlogWarning, stacklevel=2)


def _table_in(sql: str, words: Words) -> str:
    """Return the name that follows ON [ONLY] in a CREATE INDEX, with its schema if it has one."""
    first = words.find(("ON",)) + 1
    if words[first] == "ONLY":
        first += 1
    last = first + 2 if words[first + 1] == "." else first
    last = min(last, len(words) - 1)  # the statement may be incomplete
    return sql[words.tokens[min(first, last)].start : words.tokens[last].stop]


def drop_unfinished(connection: psycopg.Connection[Any]) -> None:
    """Drop the indexes that no entry has adopted. Call this outside a transaction."""
    for (name,) in connection.execute(_SQL["unfinished_indexes"].encode()).fetchall():
        connection.execute(f"DROP INDEX IF EXISTS {name}".encode())


def retry_without_unfinished_indexes(applying: psycopg.Connection[Any], error: psycopg.Error) -> None:
    """Handle an error on the connection that applies the log, if an unfinished index may have caused it.

    An index can reject a row, for example if a value is too long for it, and other hosts may not have that index yet.
    If this host has an unfinished index, this drops it, closes the connection and raises an error, so that the entry is
    applied again.
    """
    if applying.closed or isinstance(error, (psycopg.errors.UniqueViolation, psycopg.errors.ForeignKeyViolation)):
        return
    with psycopg.Connection.connect(**parameters_of(applying), autocommit=True) as connection:
        if not connection.execute(_SQL["unfinished_indexes"].encode()).rowcount:
            return
        applying.close()
        logger.warning(
            "dropping an index that is being built concurrently, in case it caused this error: %s. The migration "
            "will build it again, and hold back this host's writes meanwhile",
            error,
            extra=log_fields("apply_held_up", about="unfinished index", reason=str(error)),
        )
        connection.execute("SET default_transaction_read_only = off")
        with Unblocker(connection).watching():
            drop_unfinished(connection)
    raise psycopg.OperationalError("an unfinished index was dropped, so the entry is applied again")
