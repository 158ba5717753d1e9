"""Print a link to the cluster's pages that opens without a login.

A login to the admin writes, and so needs a majority. The node itself serves the pages Cluster, Members and
Elections without the database. They change nothing. If this host's node does not run, another member serves them.
The link opens once, within 5 minutes. The browser that opened it may see the pages for 60 minutes.

examples:
  manage.py raft page
  manage.py raft page b          served by the node b
  manage.py raft page --json
"""

from __future__ import annotations

import socket
from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.admin.links import COOKIE_LIFE, KEY_LIFE, PATH
from raftlog.admin.pages import report_of_cluster
from raftlog.cluster.ask import ask
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.output import Output

TIMEOUT = 2.0  # seconds for a node's answer


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "node_id", nargs="?", default="", help="whose node serves it (default: this host's, if it runs)"
    )


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    node_id, address, key = make_key(settings, options["node_id"])
    path = f"{PATH}?key={key}"
    url = f"http{address.removeprefix('ws')}{path}"
    output.result({"url": url, "node_id": node_id, "opens_within": KEY_LIFE, "shows_for": COOKIE_LIFE})
    output.line(url, style="bold")
    output.line(f"It opens once, within {KEY_LIFE / 60:.0f} minutes.")
    if node_id == settings.node_id:
        tunnel = f"ssh -L 8000:{settings.socket_path} {socket.gethostname()}"
        output.line(f"Where your browser does not reach {address}: {tunnel}")
        output.line(f"and then http://127.0.0.1:8000{path}")


def make_key(settings: Settings, wanted: str) -> tuple[str, str, str]:
    """(node id, its address, the key) of the node that is `wanted`, or else of the first that answers.

    Raises CommandError.
    """
    if wanted in ("", settings.node_id):
        try:
            return settings.node_id, settings.address, str(ask(settings, "make_page_key", timeout=TIMEOUT))
        except (RaftlogError, OSError) as error:
            problem = f"{settings.node_id}: {error}"
            if wanted:
                raise CommandError(f"{problem}. Start this node, or name another one") from error
    rows = report_of_cluster(settings)["members"]
    if wanted and wanted not in [row["node_id"] for row in rows]:
        raise CommandError(
            f"{wanted} is no member; there are {', '.join(row['node_id'] for row in rows)}. Name one of them"
        )
    for row in rows:
        if row["node_id"] == wanted or (not wanted and row["reachable"]):
            try:
                key = ask(settings, "make_page_key", target=row["address"], timeout=TIMEOUT)
                return row["node_id"], row["address"], str(key)
            except (RaftlogError, OSError) as error:
                problem = f"{row['node_id']}: {error}"
    raise CommandError(f"no page can be opened ({problem}): start the node with `manage.py raft run`")
