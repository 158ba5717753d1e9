"""Vacuums the databases of the members one after the other, so that the others keep serving meanwhile."""

from collections.abc import Iterable
from typing import Any, Final

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status, send
from raftlog.operations.status.catching_up import CatchingUp, OnProgress
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.server.node_request import NodeRequest
from raftlog.utils import clock

POLL_INTERVAL: Final = 0.1  # seconds
TIMEOUT: Final = 30.0  # seconds to wait for an answer, and for a node that does not catch up


class StartVacuum(NodeRequest[None], frozen=True, tag="vacuum"):
    """Start a vacuum unless one is running. The node's status shows its progress and its result."""


def vacuum_members(
    settings: Settings, status: NodeStatus, node_ids: Iterable[str], on_progress: OnProgress
) -> dict[str, dict[str, Any]]:
    """Return "bytes_before", "bytes" and "error" for each of these members. `status` is that of any node.

    The leader comes last, so that leadership moves only once.
    """
    results = {}
    for node_id in sorted(node_ids, key=lambda node_id: node_id == status.leader_id):
        member = status.members[node_id]
        address = None if node_id == settings.node_id else member.found_at or member.address
        results[node_id] = {"bytes_before": None, "bytes": None, "error": ""}
        try:
            results[node_id] |= _vacuum(settings, address, node_id, status.commit_index, on_progress)
        except (RaftlogError, OSError) as error:
            results[node_id]["error"] = str(error)
    return results


def _vacuum(
    settings: Settings, address: str | None, node_id: str, index: int, on_progress: OnProgress
) -> dict[str, Any]:
    """Vacuum a member once it has applied entry `index`. Before that, it may still have rows that were deleted."""
    nodes = _wait_until_applied(settings, address, node_id, index, on_progress)
    if nodes.behind(index):
        return {"error": f"it has not applied entry {index}. Try again once it has caught up.{nodes.problems()}"}
    send(settings, StartVacuum(), target=address, timeout=TIMEOUT)
    while not (state := (status := fetch_status(settings, address, TIMEOUT)).vacuum) or not state.is_over:
        if state is None or (not state.total and any(each.blocks_apply for each in status.problems)):
            return {"error": "the node has restarted, or cannot apply entries: see `manage.py raft status`"}
        on_progress(state.done, state.total, f"{node_id}: vacuuming")
        clock.sleep(POLL_INTERVAL)
    _wait_until_applied(settings, address, node_id, status.commit_index, on_progress)
    return {"bytes_before": state.bytes_before, "bytes": state.bytes, "error": state.error}


def _wait_until_applied(
    settings: Settings, address: str | None, node_id: str, index: int, on_progress: OnProgress
) -> CatchingUp:
    """Return once the member has applied entry `index`, or has made no progress for TIMEOUT."""
    nodes = CatchingUp(on_progress)
    while True:
        status = fetch_status(settings, address, TIMEOUT)
        nodes.note(node_id, status)
        if status.vacuum and status.vacuum.total:  # the vacuum of an interrupted command is still running
            nodes.moved_at = clock.monotonic()
        if not nodes.behind(index) or clock.monotonic() >= nodes.moved_at + TIMEOUT:
            return nodes
        nodes.show(index)
        clock.sleep(POLL_INTERVAL)
