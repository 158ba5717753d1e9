"""CREATE INDEX CONCURRENTLY: every node builds the index ahead of the log (rule: concurrent indexes).

The nodes build it under a temporary name (index_builder.py). A schema entry then renames it, which takes no time
and no lock on the table. A host that has no such index builds one when it applies that entry.

DROP INDEX CONCURRENTLY is the reverse: an entry gives the index a temporary name, and then the primary drops it. The
other nodes drop theirs in the background, as the primary's node does if the application dies first.
"""

import logging
import os
import warnings
from typing import Any, Final, NamedTuple

import msgspec
import psycopg
from psycopg.sql import SQL, Literal

from raftlog.backends.postgresql.apply.unblocker import Unblocker, parameters_of
from raftlog.backends.postgresql.catalog.computed import UNFINISHED_INDEX
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.sql.statements import without_concurrently
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError, RaftlogWarning
from raftlog.operations.ask import send
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Token, TokenKind, Words, postgresql_tokens
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

# A node responds with one of these two statuses, or with the reason why it could not build the index.
BUILDING: Final = "building"
BUILT: Final = ""
ASK_TIMEOUT: Final = 30.0  # seconds for this host's node to ask all others
MIN_PAUSE: Final = 0.05  # seconds between requests. The pause grows to MAX_PAUSE
MAX_PAUSE: Final = 1.0
_AFTER_CONCURRENTLY: Final = 3  # the position of the word that follows CREATE or DROP INDEX CONCURRENTLY
_NOT_PLAIN_DROP: Final = "it is not a plain DROP of an index that enforces nothing"
_SQL: Final = load_sql(__name__, unfinished_prefix=UNFINISHED_INDEX)


class Build(msgspec.Struct, frozen=True):
    """A request that a node build an index."""

    sql: str  # the CREATE INDEX CONCURRENTLY, with the name that the index has until an entry adopts it
    settings: dict[str, str]  # of the migration's session
    after: int  # the log index that the node must have applied first


class BuildIndex(NodeRequest[dict[str, str]], frozen=True, tag="build_index"):
    """Start the build unless it has begun. The answer has its status by node ID.

    A migration asks its own node, and sets `everywhere`. That node passes the build on to its peers, and answers with
    their statuses too.
    """

    build: Build
    everywhere: bool = False


class BuildFailures(NamedTuple):
    """Why nodes could not build an index."""

    of_this_host: str  # "" if this host's node has built it
    of_other_hosts: dict[str, str]  # by node ID


class DropPlan(NamedTuple):
    """How to carry out a DROP. Without `rename_sql`, the statement itself runs, without CONCURRENTLY."""

    rename_sql: str = ""  # gives the index its temporary name
    drop_sql: str = ""  # drops the index under that name
    reason_to_lock: str = ""  # why the statement has to lock its table, if it drops anything


class ConcurrentIndex:
    """A statement with CONCURRENTLY, and the temporary name of its index. execution/concurrently.py carries it out."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self._words = Words(postgresql_tokens(sql))
        self._temporary = UNFINISHED_INDEX + os.urandom(8).hex()

    def warn(self, reason: str, node_id: str = "") -> None:
        where = f" on host {node_id}" if node_id else ""
        warnings.warn(f"CONCURRENTLY is ignored{where}, because {reason}: {self.sql}", RaftlogWarning, stacklevel=2)

    # CREATE INDEX CONCURRENTLY [IF NOT EXISTS] name ON [ONLY] table

    def reason_not_to_build(self) -> str:
        """Return why the nodes cannot carry out the statement ahead of the log, or "" if they can."""
        if self._words[0] != "CREATE":
            return "only an index can be built ahead of the log"
        if self._words[1] == "UNIQUE":
            return "all hosts must begin to enforce a unique index at the same log entry"
        if self._words[_AFTER_CONCURRENTLY] == "ON":
            return "the index has no name. Give it one"
        return ""

    def exists(self, cursor: psycopg.Cursor[Any]) -> bool:
        """Return whether the name is taken, so that the statement will fail or do nothing."""
        token = self._created_name()
        name = token.text.lower() if token.kind == TokenKind.WORD else token.text
        cursor.execute(_SQL["name_is_taken"], (name, self._table()))
        return bool(cursor.rowcount)

    def build(self, settings: dict[str, str], after: int) -> BuildFailures:
        """Have all nodes build the index under its temporary name, and wait for them. Build documents the arguments."""
        name = self._created_name()
        sql = self.sql[: name.start] + self._temporary + self.sql[name.stop :]
        node = current_settings()
        try:
            statuses = _wait_for_builds(node, Build(sql, settings, after))
        except (RaftlogError, OSError) as error:
            statuses = {node.node_id: str(error)}
        failures = {node_id: status for node_id, status in statuses.items() if status != BUILT}
        own_failure = failures.pop(node.node_id, "")
        return BuildFailures(own_failure, failures)

    def adoption_sql(self, connection: psycopg.Connection[Any]) -> str:
        """Return the statement that gives the built index its real name, or builds it on a host that has none."""
        name = self._created_name()
        code = SQL(_SQL["adopt_index"]).format(
            temporary=self._temporary,
            name=self.sql[name.start : name.stop],
            create=without_concurrently(self.sql),
        )
        quoted_code = Literal(code.as_string(connection)).as_string(connection)
        return f"DO {quoted_code}"

    def _created_name(self) -> Token:
        position = _AFTER_CONCURRENTLY
        if self._words[position] == "IF" and self._words[position + 1] == "NOT":
            position += len(("IF", "NOT", "EXISTS"))
        return self._token_at(position)

    def _table(self) -> str:
        """Return the table's name as it is written, with its schema if it has one."""
        first = self._words.find(("ON",)) + 1
        if self._words[first] == "ONLY":
            first += 1
        has_schema = self._words[first + 1] == "."
        last = first + 2 if has_schema else first
        return self.sql[self._token_at(first).start : self._token_at(last).stop]

    # DROP INDEX CONCURRENTLY [IF EXISTS] name

    def plan_drop(self, cursor: psycopg.Cursor[Any]) -> DropPlan:
        if self._words[1] != "INDEX" or self._words.has(("CASCADE", "RESTRICT", ",")):
            return DropPlan(reason_to_lock=_NOT_PLAIN_DROP)
        name = self._dropped_name()
        found = cursor.execute(_SQL["index_to_drop"], (name,)).fetchone()
        if found is None:  # the statement will fail or do nothing
            return DropPlan()
        schema, needs_lock = found
        if needs_lock:
            return DropPlan(reason_to_lock=_NOT_PLAIN_DROP)
        return DropPlan(
            rename_sql=f"ALTER INDEX {name} RENAME TO {self._temporary}",
            drop_sql=f"DROP INDEX CONCURRENTLY IF EXISTS {schema}.{self._temporary}",
        )

    def _dropped_name(self) -> str:
        """Return the index's name as it is written, with its schema if it has one."""
        position = _AFTER_CONCURRENTLY
        if self._words[position] == "IF":
            position += len(("IF", "EXISTS"))
        return self.sql[self._token_at(position).start :].rstrip("; \n")

    def _token_at(self, position: int) -> Token:
        """Return the token at this position, or the last one if the statement is incomplete."""
        return self._words.tokens[min(position, len(self._words) - 1)]


def _wait_for_builds(node: Settings, build: Build) -> dict[str, str]:
    """Repeat the request until no node is still building the index. Return each node's status."""
    pause = MIN_PAUSE
    while True:
        statuses = send(node, BuildIndex(build, everywhere=True), timeout=ASK_TIMEOUT)
        if BUILDING not in statuses.values():
            return statuses
        clock.sleep(pause)
        pause = min(1.5 * pause, MAX_PAUSE)


def _unfinished_indexes(connection: psycopg.Connection[Any]) -> list[str]:
    return [name for (name,) in connection.execute(_SQL["unfinished_indexes"].encode()).fetchall()]


def drop_unfinished(connection: psycopg.Connection[Any]) -> None:
    """Drop the indexes that no entry has adopted. Call this outside a transaction."""
    for name in _unfinished_indexes(connection):
        connection.execute(f"DROP INDEX IF EXISTS {name}".encode())


def retry_without_unfinished_indexes(applying: psycopg.Connection[Any], error: psycopg.Error) -> None:
    """Handle an error on the connection that applies the log, if an unfinished index may have caused it.

    An index can reject a row, for example if a value is too long for it, and other hosts may not have that index yet.
    If this host has an unfinished index, this drops it, closes the connection and raises an error, so that the entry is
    applied again.
    """
    if applying.closed:
        return
    if isinstance(error, (psycopg.errors.UniqueViolation, psycopg.errors.ForeignKeyViolation)):
        return  # an unfinished index enforces no constraint
    with connect_untraced(psycopg.Connection, **parameters_of(applying)) as connection:
        if not _unfinished_indexes(connection):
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
