"""Virtual tables need their module on every host. So each member is asked before a new one is proposed.

The caller's thread waits while a pool of threads asks the members.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from raftlog.client.exceptions import NotReplicable
from raftlog.cluster.ask import ask, fetch_status
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError

REQUEST: Final = "modules"  # {} -> names of the modules that a node's SQLite has
TIMEOUT: Final = 2.0  # seconds


def require(settings: Settings, modules: Iterable[str]) -> None:
    """Raises NotReplicable, which names a host that lacks one of them. A host that does not answer is not named."""
    try:
        members: dict[str, Any] = fetch_status(settings, timeout=TIMEOUT)["members"]
    except (RaftlogError, OSError):
        return  # this host's node does not answer, so the proposal will fail and say so
    with ThreadPoolExecutor(max_workers=min(16, len(members))) as pool:
        answers = pool.map(lambda member: _modules_of(settings, member["address"]), members.values())
    for name, found in zip(members, answers, strict=True):
        if found is not None and (lacking := {module.lower() for module in modules} - found):
            raise NotReplicable(
                f"nothing was proposed: the SQLite of {name} lacks the module {', '.join(sorted(lacking))}. Install it "
                f"there, restart that node, and run this again"
            )


def _modules_of(settings: Settings, address: str) -> set[str] | None:
    try:
        return {str(module).lower() for module in ask(settings, REQUEST, target=address, timeout=TIMEOUT)}
    except (RaftlogError, OSError):
        return None
