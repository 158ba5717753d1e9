"""Checks that every member's server has the roles that a schema needs, before the schema is changed (rule: roles).

Roles belong to a server, so the log cannot carry them. A host that lacks one could not apply a statement that names
that role. Likewise, a node that may not act as an object's owner, or bypass the object's forced row security, could not
write the object's rows.

These functions are stateless, and run in the caller's thread.
"""

import enum
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import msgspec
import psycopg
from django.db import connections

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.catalog.scope import Scope
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.connecting.connection_parameters import node_parameters, project_role
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.sql.statements import StatementInfo
from raftlog.client.transaction_log import TransactionLog
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import is_listening, send
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Words

ASK_TIMEOUT: Final = 10.0  # seconds for this host's node to ask all others


class Need(enum.StrEnum):
    """What each member's server must offer."""

    ROLE = "role"  # the role exists
    MEMBERSHIP = "membership"  # the node has the role's privileges, and may SET ROLE to that role
    BYPASS = "bypass"  # the node bypasses row security


# (need, the role concerned) -> the reason, for the error message
type Requirements = dict[tuple[str, str], str]


class ServerRoles(msgspec.Struct, frozen=True):
    """The roles on one member's server."""

    node_role: str
    project_role: str
    bypasses_row_security: bool
    is_member: dict[str, bool]  # for each role, whether the node meets Need.MEMBERSHIP


class DescribeRoles(NodeRequest[dict[str, ServerRoles | None]], frozen=True, tag="describe_roles"):
    """Ask a node which roles its server has.

    The answer is by node ID, and has None for a server whose roles are unknown.
    """

    everywhere: bool = False  # whether to include the servers of the node's peers


# The roles of each member by its node ID, or None if they are unknown, for example because the member's node has not
# answered.
type Servers = Mapping[str, ServerRoles | None]

_SQL: Final = load_sql(__name__)

_NAMED_ROLES: Final = "SELECT rolname::text FROM pg_roles WHERE rolname = ANY(%s) AND rolname !~ '^pg_'"
_SOURCES: Final = "SELECT prosrc FROM pg_proc WHERE oid >= 16384 AND proname = ANY(%s)"

# A statement without one of these words takes no role as an argument.
_TAKES_ROLE: Final = frozenset({"grant", "revoke", "owned", "owner", "policy", "authorization", "mapping"})
_SWITCHES_ROLE: Final = re.compile(
    r"""(^|;|\b(begin|then|else|loop|execute)\b) [\s']* (re)?set \s+ ((local|session)\s+)?
            (role|session\s+authorization)\b
        | \bset_config \s* \( \s* '+(role|session_authorization)'""",
    re.IGNORECASE | re.VERBOSE,
)


# What is required


def required_by_schema(cursor: psycopg.Cursor[Any], without: Collection[int] = ()) -> Requirements:
    """Return what a host needs to hold this database, except for the relations with the OIDs `without`."""
    rows = query(cursor, _SQL["required_by_schema"], list(without))
    return {(need, role): reason for need, role, reason in rows}


def required_to_act_as(cursor: psycopg.Cursor[Any], role: str) -> Requirements:
    """Return what a node needs to repeat a statement of this role."""
    return {} if query(cursor, _SQL["is_project_role"], role) else {(Need.MEMBERSHIP, role): "it runs this statement"}


def _required_by_text(cursor: psycopg.Cursor[Any], sql: str, info: StatementInfo) -> Requirements:
    """Return the roles that a statement names. REVOKE, for example, needs a role that the schema then does not show."""
    words = set(re.findall(r"\w+", f"{sql} {sql.lower()}")) if info.word == "DO" else info.words
    if _TAKES_ROLE.isdisjoint(words):
        return {}
    return {(Need.ROLE, role): "this statement names it" for (role,) in query(cursor, _NAMED_ROLES, list(words))}


def _depends_on_login(cursor: psycopg.Cursor[Any], sql: str, words: Words, info: StatementInfo) -> bool:
    """Return whether a statement visibly switches roles, or has SESSION_USER in the place of a role's name."""
    if words.has(("TO", "FROM", "BY", "FOR", "ROLE", "USER", "AUTHORIZATION"), ("SESSION_USER",)):
        return True
    if info.word in ("GRANT", "REVOKE"):
        return words.has(("SESSION_USER",))
    if words.has(("FUNCTION", "PROCEDURE")):  # its body does not run yet
        return words.has(("SET",), ("ROLE",))
    if info.word == "DO":
        sources = [token.text for token in words.tokens]
        calls = re.findall(r"(\w+)\s*\(", sql.lower())
    else:
        sources = [sql]
        calls = list(info.calls)
    if calls:
        sources += [source for (source,) in query(cursor, _SOURCES, calls)]
    return any(_SWITCHES_ROLE.search(source) for source in sources)


# What the servers have


def _connect_as_node(alias: str) -> psycopg.Connection[Any]:
    parameters = connections[alias].get_connection_params() | node_parameters()
    parameters |= {"cursor_factory": psycopg.Cursor, "connect_timeout": 2}
    return connect_untraced(psycopg.Connection, **parameters)


def describe_server(alias: str) -> ServerRoles:
    """Describe this host's server. Raises psycopg.Error."""
    with _connect_as_node(alias) as connection:
        return read_roles(connection, project_role(alias, connection.info.user))


def read_roles(connection: psycopg.Connection[Any], project_role: str) -> ServerRoles:
    """Describe a server, through a connection that has logged in as the node's role."""
    rows = connection.execute(_SQL["server_roles"]).fetchall()
    node_role = connection.info.user
    bypasses_row_security = any(bypasses for name, bypasses, _ in rows if name == node_role)
    memberships = {name: is_member for name, _, is_member in rows}
    return ServerRoles(node_role, project_role, bypasses_row_security, memberships)


def survey(log: TransactionLog) -> Servers:
    """Return a description of the roles on each member's PostgreSQL server, by node ID (role_survey.py).

    If the request fails, the result has only this node, with None.
    """
    settings = current_settings()
    try:
        if not is_listening(settings) and not log.read_index():  # a single host needs no running node
            return {settings.node_id: describe_server(settings.database)}
        return send(settings, DescribeRoles(everywhere=True), timeout=ASK_TIMEOUT)
    except RaftlogError, OSError, psycopg.Error:
        return {settings.node_id: None}


# Comparing the two


def unmet(requirements: Requirements, servers: Servers) -> Iterator[str]:
    """Yield a sentence, with its fix, for each requirement that some members do not meet."""
    for (need, role), reason in sorted(requirements.items()):
        hosts: dict[str, list[str]] = {}
        for node_id, server in sorted(servers.items()):
            if problem := _problem(need, role, reason, server):
                hosts.setdefault(problem, []).append(node_id)
        for problem, node_ids in hosts.items():
            yield f"On {', '.join(node_ids)}, {problem}"


def problems_of_this_host(alias: str) -> list[str]:
    """Return what keeps this host's node from holding the database that it has. Raises psycopg.Error."""
    with _connect_as_node(alias) as connection:
        server = read_roles(connection, project_role(alias, connection.info.user))
        required = required_by_schema(connection.cursor())
    required[Need.MEMBERSHIP, server.project_role] = "it is the site's role"
    return list(unmet(required, {current_settings().node_id: server}))


def _problem(need: str, role: str, reason: str, server: ServerRoles | None) -> str:
    """Return why a server does not meet a requirement and how to fix that, or "" if the requirement is met."""
    if server is None:
        what = "it can bypass row security" if need == Need.BYPASS else f"its server has the role {quoted(role)}"
        return f"the node has not confirmed that {what} ({reason}). Start that node and its server, or remove the host"
    if need != Need.BYPASS and role not in server.is_member:
        return f"the role {quoted(role)} does not exist, but {reason}. As a superuser, run: CREATE ROLE {quoted(role)}"
    if need == Need.MEMBERSHIP and not server.is_member[role]:
        fix = _fix(server, f"GRANT {quoted(role)} TO ", "")
        return f"the node needs the privileges of {quoted(role)}, because {reason}. {fix}"
    if need == Need.BYPASS and not server.bypasses_row_security:
        return f"the node must bypass row security, because {reason}. {_fix(server, 'ALTER ROLE ', ' BYPASSRLS')}"
    return ""


def _fix(server: ServerRoles, before_role: str, after_role: str) -> str:
    """Return the advice to run a statement that has the node's role between `before_role` and `after_role`.

    If the node logs in as the project's role, advise a separate role instead, because giving the project's role more
    privileges would defeat the project's access rules.
    """
    if server.node_role != server.project_role:
        return f"As a superuser, run: {before_role}{quoted(server.node_role)}{after_role}"
    name = f"{server.project_role}_node"
    statements = (
        f"CREATE ROLE {quoted(name)} LOGIN IN ROLE {quoted(server.project_role)}",
        f"GRANT SET ON PARAMETER session_replication_role TO {quoted(name)}",
        f"{before_role}{quoted(name)}{after_role}",
    )
    return (
        f"Give the node a role of its own: add 'user={name}' to RAFTLOG['DIRECT_CONNECTION'], and restart the node "
        f"after a superuser has run: {'; '.join(statements)}"
    )


def can_all_act_as(cursor: psycopg.Cursor[Any], log: TransactionLog, role: str) -> bool:
    """Return whether every node can run a statement as this role."""
    required = required_to_act_as(cursor, role)
    return not (required and any(unmet(required, survey(log))))


class RoleCheck:
    """Decides whether every host can repeat one schema statement. Create this before that statement runs."""

    def __init__(
        self, cursor: psycopg.Cursor[Any], log: TransactionLog, settings: Mapping[str, str], scope: Scope
    ) -> None:
        self._cursor = cursor
        self._log = log
        self._scope = scope
        self._role = settings["role"]
        self._login = settings["session_authorization"]
        # Every host holds the present schema, so it already meets the requirements of that schema.
        self._met = required_by_schema(cursor) if scope.is_whole else {}

    def refusal(self, sql: str, info: StatementInfo) -> str:
        """Return why the statement that has just run must be rolled back, or "" if every host can repeat it."""
        cursor = self._cursor
        named = _required_by_text(cursor, sql, info)
        new = self._new_requirements(named) | required_to_act_as(cursor, self._role)
        depends_on_login = _depends_on_login(cursor, sql, self._scope.words, info)
        if not (new or named or depends_on_login):
            return ""
        servers = survey(self._log)
        if depends_on_login and any(server and server.node_role != self._login for server in servers.values()):
            return (
                "a statement that changes the schema cannot switch roles or name SESSION_USER, because the nodes do "
                f"not log in as {quoted(self._login)}. Run SET ROLE as a statement of its own, and name the role"
            )
        # A role that this database already uses may still be missing elsewhere, if an administrator has granted that
        # role something on just this server. Named roles are therefore always checked on the servers that have
        # answered.
        known = {key: reason for key, reason in named.items() if key not in new}
        answered = {node_id: server for node_id, server in servers.items() if server is not None}
        problems = "\n".join([*unmet(new, servers), *unmet(known, answered)])
        if not problems:
            return ""
        return f"not every host could apply this statement, so it was rolled back.\n{problems}"

    def _new_requirements(self, named: Requirements) -> Requirements:
        """Return the requirements of the schema, and those of the `named` ones, that the schema did not have before."""
        cursor, scope = self._cursor, self._scope
        met = self._met
        if not scope.is_whole:
            # Such a statement changes neither owners nor privileges, so only a new relation can need another role.
            if not (named or (scope.created and query(cursor, _SQL["relations_with_other_roles"], scope.created))):
                return {}
            met = required_by_schema(cursor, without=scope.created)
        return {key: reason for key, reason in (required_by_schema(cursor) | named).items() if key not in met}
