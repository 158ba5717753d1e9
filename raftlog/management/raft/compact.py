"""Remove all applied entries from the log of every node now, instead of waiting for COMPACT_LOG_AGE.

Use this to free disk space, or after you have deleted data that must not remain in the log. The databases are not
changed. `raft log` can no longer show the removed entries, and a node that is down will need a snapshot if it has
missed any. Entries that a running follower or the archive still needs are removed once they have arrived there.

examples:
  manage.py raft compact
  manage.py raft compact --noinput --json

exit codes:
  0  no node has these entries any more
  1  refused, or no leader responds
  2  some nodes still have them; the table says why

see also: raft vacuum
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import ITEMS, Output, table
from raftlog.operations.ask import fetch_status, send
from raftlog.operations.membership.members import POLL_INTERVAL, Cluster
from raftlog.raft.server.snapshot_status import SnapshotStatus
from raftlog.snapshots.requests import CompactLog
from raftlog.utils import clock


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--timeout", type=float, default=30.0, help="seconds to wait for the nodes (default: 30)")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> int:
    cluster = Cluster(current_settings())
    cluster.require_node()
    if cluster.status.snapshots is None:
        raise CommandError("This cluster has no database, so its log is the only copy of the data and must be kept.")
    index = cluster.status.commit_index
    down = ", ".join(node_id for node_id, member in cluster.members.items() if not member.connected)
    warning = f" {down} cannot be reached, and may need a snapshot afterwards." if down else ""
    confirm(output, f"Remove the entries up to {index:,} from the log of every node?{warning}", options)
    addresses = {node_id: member.found_at or member.address for node_id, member in cluster.members.items()}
    learners = cluster.status.temporary_learners
    addresses |= {node_id: learner.address for node_id, learner in learners.items() if not learner.is_silent}
    before = nodes = {node_id: compact(cluster.settings, address, index) for node_id, address in addresses.items()}
    deadline = clock.monotonic() + options["timeout"]
    with output.progress("compacted nodes", counts=ITEMS) as on_progress:
        while waiting := [node_id for node_id, node in nodes.items() if node["first_index"] and not node["compacted"]]:
            on_progress(len(nodes) - len(waiting), len(nodes))
            if clock.monotonic() >= deadline:
                break
            clock.sleep(POLL_INTERVAL)
            nodes = nodes | {node_id: compact(cluster.settings, addresses[node_id], index) for node_id in waiting}
    nodes = {node_id: node | {"bytes_before": before[node_id]["bytes"]} for node_id, node in nodes.items()}
    output.result({"index": index, "nodes": nodes})
    keys = ("compacted", "first_index", "bytes_before", "bytes", "reason")
    rows = [[node_id, *(node[key] for key in keys)] for node_id, node in nodes.items()]
    output.show(table(["node", "compacted", "first entry", "bytes before", "bytes now", "reason"], rows))
    return 0 if all(node["compacted"] for node in nodes.values()) else 2


def compact(settings: Settings, address: str, index: int) -> dict[str, Any]:
    """Ask a node to remove the entries up to `index`, and describe the log just before that."""
    try:
        status = fetch_status(settings, address)
        send(settings, CompactLog(index), target=address, timeout=5.0)
    except (RaftlogError, OSError) as error:
        return {"compacted": False, "first_index": None, "bytes": None, "reason": str(error)}
    log = (status.snapshots or SnapshotStatus()).compaction
    is_done = log.first_index > index
    reason = "" if is_done else log.problem or f"kept for {log.kept_for or 'entries that have not arrived yet'}"
    return {"compacted": is_done, "first_index": log.first_index, "bytes": log.log_bytes, "reason": reason}
