"""Print the metrics of this host's node in the Prometheus text format.

The node serves the same text at /raft/metrics, to clients that send METRICS_TOKEN.

examples:
  manage.py raft metrics
  manage.py raft metrics > /var/lib/node_exporter/raftlog.prom      from cron, for the textfile collector
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.management.output import Output
from raftlog.operations.ask import send
from raftlog.operations.status.requests import (
    GetMetrics,
)
from raftlog.operations.status.without_node import NO_NODE_NEEDED, runs_without_node

JSON_HELP = ""  # no --json option


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--timeout", type=float, default=5.0, help="seconds to wait for the node (default: 5)")


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    if runs_without_node(settings):
        output.line(f"# {NO_NODE_NEEDED} Only a node process has metrics.")
        return
    try:
        text = send(settings, GetMetrics(), timeout=options["timeout"])
    except (RaftlogError, OSError) as error:
        raise CommandError(f"the node does not answer: {error}. Start it with `manage.py raft run`") from error
    output.line(text.rstrip())
