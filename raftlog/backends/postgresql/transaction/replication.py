"""All that differs between a database in a cluster and a test database, which has no node and no other hosts.

A connection chooses one of the two classes when it is made. They have no state.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import psycopg

from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.backends.postgresql.catalog.scope import Scope
from raftlog.backends.postgresql.schema import roles
from raftlog.backends.postgresql.schema.concurrent_index import ConcurrentIndex
from raftlog.backends.postgresql.sessions.router import InlineRouter, Router
from raftlog.backends.postgresql.transaction.commit import Commit
from raftlog.backends.postgresql.transaction.inline_commit import InlineCommit
from raftlog.backends.transaction import BaseTransaction
from raftlog.client.transaction_log import TransactionLog


class Connector(Protocol):
    """The two ways in which DatabaseWrapper can connect."""

    def ensure_connection(self) -> None: ...

    def connect_as_node(self) -> None: ...


class Replication(ABC):
    """How a connection's changes reach the log and the other hosts."""

    router_class: type[Router]
    commit_class: type[Commit]

    @abstractmethod
    def connect_for_apply(self, connector: Connector) -> None:
        """Open the connection that applies the log."""

    @abstractmethod
    def reach_primary(self, begin_and_roll_back: Callable[[], None]) -> None:
        """Ensure that the connection's latest database session is on the primary, calling the function if need be."""

    @abstractmethod
    def propose_upkeep(self, transaction: BaseTransaction, statement: UpkeepStatement) -> None:
        """Have the other hosts run an ANALYZE or VACUUM."""

    @abstractmethod
    def concurrent_index(self, sql: str) -> ConcurrentIndex | None:
        """Return the index that the nodes should build or drop in the background, or None if there are no nodes."""

    @abstractmethod
    def can_act_as(self, cursor: psycopg.Cursor[Any], log: TransactionLog, role: str) -> bool:
        """Return whether every node can run a statement as this role."""

    @abstractmethod
    def role_check(
        self, cursor: psycopg.Cursor[Any], log: TransactionLog, settings: Mapping[str, str], scope: Scope
    ) -> roles.RoleCheck | None:
        """Return the check for the next schema statement, or None if no other host has to repeat that."""


class ClusterReplication(Replication):
    """Transactions run on the primary, and the nodes apply their entries."""

    router_class = Router
    commit_class = Commit

    def connect_for_apply(self, connector: Connector) -> None:
        connector.connect_as_node()

    def reach_primary(self, begin_and_roll_back: Callable[[], None]) -> None:
        begin_and_roll_back()

    def propose_upkeep(self, transaction: BaseTransaction, statement: UpkeepStatement) -> None:
        transaction.propose_upkeep(statement)

    def concurrent_index(self, sql: str) -> ConcurrentIndex:
        return ConcurrentIndex(sql)

    def can_act_as(self, cursor: psycopg.Cursor[Any], log: TransactionLog, role: str) -> bool:
        return roles.can_all_act_as(cursor, log, role)

    def role_check(
        self, cursor: psycopg.Cursor[Any], log: TransactionLog, settings: Mapping[str, str], scope: Scope
    ) -> roles.RoleCheck:
        return roles.RoleCheck(cursor, log, settings, scope)


class InlineReplication(Replication):
    """Transactions run on this host's server, and each connection records its own entries."""

    router_class = InlineRouter
    commit_class = InlineCommit

    def connect_for_apply(self, connector: Connector) -> None:
        connector.ensure_connection()

    def reach_primary(self, begin_and_roll_back: Callable[[], None]) -> None:
        """Do nothing, because the connection has only one session."""

    def propose_upkeep(self, transaction: BaseTransaction, statement: UpkeepStatement) -> None:
        """Do nothing, because there are no other hosts."""

    def concurrent_index(self, sql: str) -> None:
        return None

    def can_act_as(self, cursor: psycopg.Cursor[Any], log: TransactionLog, role: str) -> bool:
        return True

    def role_check(
        self, cursor: psycopg.Cursor[Any], log: TransactionLog, settings: Mapping[str, str], scope: Scope
    ) -> None:
        return None


def replication_for(log: TransactionLog) -> Replication:
    return InlineReplication() if log.is_inline else ClusterReplication()
