"""Rewrite the database of each host in turn, which returns the database's free space to the operating system.

On SQLite this is a VACUUM that preserves rowids, and needs free disk space for two copies of the remaining data. On
PostgreSQL this is VACUUM (FULL, ANALYZE), which needs space for a copy of the largest table.

A host that is being vacuumed applies no entries, so its requests wait and may time out. The host fails its health check
and hands leadership to another voter. The other hosts keep serving, and the next one begins once this one has caught
up.

examples:
  manage.py raft vacuum
  manage.py raft vacuum b c --noinput

exit codes:
  0  all of these hosts were vacuumed
  1  refused, or no node responds
  2  some hosts were not vacuumed, or still have old rows; the table says why

see also: raft compact
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import current_settings
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import PERCENT, Output, table
from raftlog.operations.divergence.cluster_digest import find_members
from raftlog.operations.status.without_node import runs_without_node
from raftlog.operations.vacuum import vacuum_members


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_ids", nargs="*", metavar="node_id", help="the members to vacuum (default: all)")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> int:
    settings = current_settings()
    if runs_without_node(settings):
        raise CommandError("This change needs a node process. Start `manage.py raft run` first.")
    status = find_members(settings)
    if status.snapshots is None or not status.members:
        raise CommandError(f"{status.node_id} has no replicated database to vacuum. See `manage.py raft status`.")
    node_ids = list(dict.fromkeys(options["node_ids"] or status.members))
    if unknown := [node_id for node_id in node_ids if node_id not in status.members]:
        raise CommandError(f"{unknown[0]} is not a member. Choose from {', '.join(status.members)}.")
    confirm(output, f"Vacuum {', '.join(node_ids)}? Each host's requests wait while it is vacuumed.", options)
    with output.progress("vacuum", counts=PERCENT) as on_progress:
        nodes = vacuum_members(settings, status, node_ids, on_progress)
    output.result({"nodes": nodes})
    rows = [[node_id, node["bytes_before"], node["bytes"], node["error"]] for node_id, node in nodes.items()]
    output.show(table(["node", "bytes before", "bytes now", "error"], rows))
    return 2 if any(node["error"] for node in nodes.values()) else 0
