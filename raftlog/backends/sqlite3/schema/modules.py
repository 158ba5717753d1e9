"""Checks that every member has the SQLite module for a new virtual table, before the table is proposed.

The caller blocks while a thread pool queries the members.
"""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.database import NotReplicable
from raftlog.operations.ask import fetch_status, send
from raftlog.raft.server.node_request import (
    NodeRequest,
)

TIMEOUT: Final = 2.0  # seconds


class ListModules(NodeRequest[list[str]], frozen=True, tag="modules"):
    """Ask a node for the names of the modules that its SQLite has."""


def require_modules(settings: Settings, modules: Iterable[str]) -> None:
    """Raise NotReplicable if a host lacks one of the modules. Hosts that do not respond are skipped."""
    try:
        members = fetch_status(settings, timeout=TIMEOUT).members
    except RaftlogError, OSError:
        return  # the local node is not responding, so the proposal will fail and report that
    with ThreadPoolExecutor(max_workers=min(16, len(members))) as pool:
        answers = pool.map(lambda member: _modules_of(settings, member.address), members.values())
    for name, found in zip(members, answers, strict=True):
        if found is not None and (lacking := {module.lower() for module in modules} - found):
            raise NotReplicable(
                f"nothing was proposed, because SQLite on {name} lacks the module {', '.join(sorted(lacking))}. "
                "Install it there, restart that node, and try again"
            )


def _modules_of(settings: Settings, address: str) -> set[str] | None:
    try:
        return {module.lower() for module in send(settings, ListModules(), target=address, timeout=TIMEOUT)}
    except RaftlogError, OSError:
        return None
