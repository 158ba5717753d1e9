"""Compare the data on all nodes by hashing every replicated table.

Each node takes a snapshot of its database and hashes every row, without blocking writes. For each difference, the
report shows the table, the keys, both values and the entry at which they diverged. Values that each host computes
locally are compared too: generated columns, index expressions and materialized views.

On PostgreSQL, the definitions of all objects are compared too, unless you pass --tables.

examples:
  manage.py raft check-replicas
  manage.py raft check-replicas --tables shop_item shop_order
  manage.py raft check-replicas --json | jq .differences

exit codes:
  0  all nodes are identical
  1  rows or definitions differ, or nothing could be compared; the output says how to fix that
  2  the nodes that could be compared are identical; others did not respond or have stopped applying entries
"""

from typing import Any

from django.core.management.base import CommandParser
from django.db import connections

from raftlog.conf import current_settings
from raftlog.management.output import ITEMS, Output, table
from raftlog.operations.divergence.cluster_digest import (
    DIFFERENT,
    MemberDigest,
    compare_rows,
    difference_lines,
    find_members,
    sentence,
)
from raftlog.operations.divergence.definitions import DefinitionReport, compare_members
from raftlog.operations.inspection.entries import plain
from raftlog.operations.status.without_node import runs_without_node


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--tables", nargs="+", default=[], metavar="TABLE", help="tables to compare (default: all)")
    parser.add_argument("--timeout", type=float, default=30.0, help="seconds to wait for each answer (default: 30)")


def run(options: dict[str, Any], output: Output) -> int:
    settings = current_settings()
    if runs_without_node(settings):
        output.result({"nodes": {}, "differences": [], "definitions": [], "exit_code": 0})
        output.line(f"{settings.node_id} is the only member, so there is no other database to compare.")
        return 0
    status = find_members(settings)
    with output.progress("", counts=ITEMS) as on_progress:
        found = compare_rows(
            settings, status, options["tables"], options["timeout"], lambda members: on_progress(*progress_of(members))
        )
    compared = [node_id for node_id, node in found["nodes"].items() if not node["error"]]
    definitions = DefinitionReport([], [])
    if connections[settings.database].vendor == "postgresql" and not options["tables"]:
        definitions = compare_members(settings, {each: status.members[each].address for each in compared})
    exit_code = DIFFERENT if definitions.differences else found["exit_code"]
    differing = [each._asdict() for each in definitions.differences]
    output.result(plain(found | {"definitions": differing, "exit_code": exit_code}))
    show(found, output, differs_otherwise=bool(definitions.differences))
    for text in definitions.sentences().values():
        output.line(f"{text[0].upper()}{text[1:]}.", style="bold red")
    return int(exit_code)


def progress_of(members: list[MemberDigest]) -> tuple[int, None, str]:
    """Return the number of rows hashed so far, the total (unknown), and each member's state."""
    states = ", ".join(f"{each.node_id}: {each.error or each.status.state}" for each in members)
    return sum(each.status.rows for each in members), None, states


def show(found: dict[str, Any], output: Output, *, differs_otherwise: bool) -> None:
    rows = []
    for node_id, node in found["nodes"].items():
        rows.append([node_id, node["index"], node["rows"], node["result"], node["error"] or node["standing"]])
    output.show(table(["node", "entry", "rows", "result", "reason"], rows))
    for difference in found["differences"]:
        for line in difference_lines(difference, found["reference"]):
            output.line(line)
    output.line(
        sentence(found, differs_otherwise=differs_otherwise), style="green" if not found["exit_code"] else "bold red"
    )
