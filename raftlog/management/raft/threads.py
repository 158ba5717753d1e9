"""Show what each of a running node's threads is doing or waiting for, and for how long.

The node's own threads report their activity. Other threads in the process are listed by name and, with --stacks, with
their stack. To find a hang, look for a thread whose activity or stack does not change.

examples:
  manage.py raft threads
  manage.py raft threads --stacks                 include stack traces, most recent call last
  manage.py raft threads --node b --json
"""

from typing import Any

import msgspec
from django.core.management.base import CommandParser

from raftlog.conf import current_settings
from raftlog.management.output import Output, table
from raftlog.operations.ask import send
from raftlog.operations.inspection.read_log import address_of
from raftlog.operations.status.requests import (
    ListThreads,
)
from raftlog.operations.status.without_node import NO_NODE_NEEDED, runs_without_node


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--stacks", action="store_true", help="show each thread's stack")
    parser.add_argument("--node", metavar="ID", help="query this member instead of this host's node")
    parser.add_argument("--timeout", type=float, default=5.0, help="seconds to wait for the answer (default: 5)")


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    if runs_without_node(settings):
        output.result([])
        output.line(NO_NODE_NEEDED)
        return
    address = address_of(settings, options["node"])
    threads = send(settings, ListThreads(options["stacks"]), target=address, timeout=options["timeout"])
    output.result(msgspec.to_builtins(threads))
    if options["stacks"]:
        for thread in threads:
            output.line(f"{thread.name}: {thread.doing or 'not a raftlog thread'}", style="bold")
            for frame in thread.stack:
                output.line(f"    {frame}")
    else:
        rows = [[each.name, each.doing, each.seconds, each.native_id] for each in threads]
        output.show(table(["thread", "activity", "seconds", "native id"], rows))
