"""Print a single-use link to the cluster dashboard that works without logging in.

Logging in to the admin writes to the database, so it needs a majority. The node serves read-only Cluster, Members and
Elections pages without using the database. If this host's node is not running, another member serves them. The link
must be opened within 5 minutes, and gives that browser access for 60 minutes.

examples:
  manage.py raft dashboard-url
  manage.py raft dashboard-url --node b    served by node b
  manage.py raft dashboard-url --json
"""

import socket
from typing import Any
from urllib.parse import urlsplit

from django.core.management.base import CommandError, CommandParser

from raftlog.admin.links import COOKIE_LIFE, KEY_LIFE, PATH, MakePageKey
from raftlog.admin.pages import report_of_cluster
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.output import Output
from raftlog.operations.ask import send
from raftlog.operations.status.without_node import NO_NODE_NEEDED, runs_without_node

TIMEOUT = 2.0  # seconds for a node's answer


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--node", metavar="ID", help="the node that serves the dashboard (default: this host's, if running)"
    )


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    if runs_without_node(settings):
        output.result({"url": None, "node_id": settings.node_id})
        output.line(f"{NO_NODE_NEEDED} The admin has the same pages, under Raft.")
        return
    node_id, address, key = make_key(settings, options["node"] or "")
    path = f"{PATH}?key={key}"
    url = f"http{address.removeprefix('ws')}{path}"
    output.result({"url": url, "node_id": node_id, "opens_within": KEY_LIFE, "shows_for": COOKIE_LIFE})
    output.line(url, style="bold")
    output.line(f"The link works once and expires in {KEY_LIFE / 60:.0f} minutes.")
    if node_id == settings.node_id:
        tunnel = f"ssh -L 8000:{urlsplit(address).netloc} {socket.gethostname()}"
        output.line(f"If your browser cannot reach {address}, run: {tunnel}")
        output.line(f"and then open {urlsplit(url).scheme}://127.0.0.1:8000{path}")


def make_key(settings: Settings, wanted: str) -> tuple[str, str, str]:
    """Return (node ID, address, key) from the `wanted` node, or else from the first one that responds.

    Raises CommandError.
    """
    if wanted in ("", settings.node_id):
        try:
            return settings.node_id, settings.address, send(settings, MakePageKey(), timeout=TIMEOUT)
        except (RaftlogError, OSError) as error:
            problem = f"{settings.node_id}: {error}"
            if wanted:
                raise CommandError(f"{problem}. Start this node, or choose another one.") from error
    rows = report_of_cluster(settings).members
    if wanted and wanted not in [row.node_id for row in rows]:
        raise CommandError(f"{wanted} is not a member. Choose one of {', '.join(row.node_id for row in rows)}.")
    for row in rows:
        if row.node_id == wanted or (not wanted and row.reachable):
            try:
                key = send(settings, MakePageKey(), target=row.address, timeout=TIMEOUT)
                return row.node_id, row.address, key
            except (RaftlogError, OSError) as error:
                problem = f"{row.node_id}: {error}"
    raise CommandError(f"No node can serve the dashboard ({problem}). Start one with `manage.py raft run`.")
