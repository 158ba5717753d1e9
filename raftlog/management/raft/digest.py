"""Compare the data on all nodes by hashing every replicated table.

Each node takes a snapshot of its database and hashes every row of it, without blocking writes. For each difference, the
report shows the table, the keys, both values and the entry at which they diverged. Values that each host computes
locally are compared too: generated columns, index expressions and materialized views.

examples:
  manage.py raft digest
  manage.py raft digest --tables shop_item shop_order
  manage.py raft digest --json | jq .differences

exit codes:
  0  all nodes are identical
  1  rows differ, or nothing could be compared; fix a node with `manage.py raft repair --database` on its host
  2  the nodes that could be compared are identical; others did not respond or have stopped applying entries
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from raftlog.cluster.digest import ClusterDigest, MemberDigest, difference_lines, find_members, report, sentence
from raftlog.cluster.entries import plain
from raftlog.conf import load_settings
from raftlog.management.output import ITEMS, Output, table


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--tables", nargs="+", default=[], metavar="TABLE", help="tables to compare (default: all)")
    parser.add_argument("--timeout", type=float, default=30.0, help="seconds to wait for each answer (default: 30)")


def run(options: dict[str, Any], output: Output) -> int:
    settings = load_settings()
    with ClusterDigest(settings, find_members(settings), options["tables"], options["timeout"]) as digest:
        digest.begin()
        with output.progress("", counts=ITEMS) as on_progress:
            digest.follow(lambda members: on_progress(*progress_of(members)))
        found = report(digest)
    output.result(plain(found))
    show(found, output)
    return int(found["exit_code"])


def progress_of(members: list[MemberDigest]) -> tuple[int, None, str]:
    """Return the number of rows hashed so far, the total (unknown), and each member's state."""
    states = ", ".join(f"{each.node_id}: {each.error or each.status.get('state', '')}" for each in members)
    return sum(each.status.get("rows", 0) for each in members), None, states


def show(found: dict[str, Any], output: Output) -> None:
    rows = []
    for node_id, node in found["nodes"].items():
        rows.append([node_id, node["index"], node["rows"], node["result"], node["error"] or node["standing"]])
    output.show(table(["node", "entry", "rows", "result", "reason"], rows))
    for difference in found["differences"]:
        for line in difference_lines(difference, found["reference"]):
            output.line(line)
    output.line(sentence(found), style="green" if not found["exit_code"] else "bold red")
