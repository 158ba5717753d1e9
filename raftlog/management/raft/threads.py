"""Show each thread of a node: what it is doing or waiting for, and since when.

The running node answers. Its own threads say what they do. For other threads of the process the list has the name,
and with --stacks the place in the code. Look at a thread that does one thing for long, or whose stack is always the
same.

examples:
  manage.py raft threads
  manage.py raft threads --stacks                 with each one's stack, the innermost call last
  manage.py raft threads --node b --json
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from raftlog.cluster.ask import ask
from raftlog.cluster.read_log import address_of
from raftlog.conf import load_settings
from raftlog.management.output import Output, table


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--stacks", action="store_true", help="show where in the code each one is")
    parser.add_argument("--node", metavar="ID", help="ask this member instead of the node of this host")
    parser.add_argument("--timeout", type=float, default=5.0, help="seconds to wait for the answer (default: 5)")


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    address = address_of(settings, options["node"])
    threads = ask(settings, "threads", {"stacks": options["stacks"]}, target=address, timeout=options["timeout"])
    output.result(threads)
    if options["stacks"]:
        for thread in threads:
            output.line(f"{thread['name']}: {thread['doing'] or 'not the node itself'}", style="bold")
            for frame in thread["stack"]:
                output.line(f"    {frame}")
    else:
        rows = [[each["name"], each["doing"], each["seconds"], each["native_id"]] for each in threads]
        output.show(table(["thread", "doing", "for seconds", "native id"], rows))
