"""Show every member: role, term, indices, lag, database release, and whether there is a leader.

This verb asks the node of this host and every member directly. So it works from any host, and without a leader. If
this host's node is down, the log in DATA_DIR names the members.

A voter is up if it answers, its leader hears it, and it has no problem. A voter that hangs or has diverged is not
up. Below the table stand the problems, and the commands that mend them, in the right order, each with its host. The
admin's Cluster page shows the same, and --json has it as "conditions".

columns:
  committed  highest index that this node knows to be on a majority
  applied    last index whose effects are in that node's database
  behind     entries that the leader has committed and this node has not applied
  backlog    entries that this node knows to be committed, and has not applied yet
  contact    seconds since the leader heard from it
  trip       from a message of the leader to its answer, smoothed
  log        size of its log's files
  folder     size of all that it keeps
  free       space that its disk has left
  snapshot   the snapshot of the database that it fetches or makes now, and how far it is

examples:
  manage.py raft status
  manage.py raft status --watch            refreshed every second; Ctrl-C ends it
  manage.py raft status --json | jq .leader_id

exit codes:
  0  there is a leader, and a majority of the voters is up
  1  there is not
  2  no member answers
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from functools import partial
from typing import Any

from django.core.management.base import CommandParser
from rich.console import Group, RenderableType
from rich.filesize import decimal
from rich.live import Live
from rich.text import Text

from raftlog.cluster.ask import fetch_status
from raftlog.cluster.status import collect, health, milliseconds, role_word, sentence, snapshot_of, write_lock_sentence
from raftlog.conf import load_settings
from raftlog.management.output import Foldable, Output, in_words
from raftlog.runtime import clock


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--watch", action="store_true", help="show it again every second, cut to the terminal")
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each node (default: 2)")


def run(options: dict[str, Any], output: Output) -> int:
    settings, timeout = load_settings(), options["timeout"]
    look = partial(collect, settings, partial(fetch_status, settings, timeout=timeout), timeout)
    report = look()
    if not options["watch"]:
        show(report, output)
        return int(report["exit_code"])
    # In a terminal the table is redrawn in place. Elsewhere one follows the other.
    screen = Live(console=output.console, auto_refresh=False) if output.is_terminal else nullcontext()
    with suppress(KeyboardInterrupt), screen as live:
        while True:
            if live:
                live.update(rendered(report), refresh=True)
            else:
                show(report, output)
            clock.sleep(1)
            report = look()
    return int(report["exit_code"])


def show(report: dict[str, Any], output: Output) -> None:
    output.result(report)
    output.show(rendered(report))


def rendered(report: dict[str, Any]) -> RenderableType:
    """A table, a sentence that says whether the cluster can write, and what needs attention."""
    columns = [
        "node",
        "role",
        "term",
        "committed",
        "applied",
        "behind",
        "backlog",
        "contact",
        "trip",
        "log",
        "folder",
        "free",
        "snapshot",
        "address",
    ]
    rows = [
        [
            row["node_id"],
            role_of(row),
            row["current_term"],
            row["commit_index"],
            row["last_applied"],
            row["behind"],
            row["backlog"],
            row["last_contact"],
            milliseconds(row["round_trip"]),
            size(row["log_bytes"]),
            *(size((row["disk"] or {}).get(name)) for name in ("taken", "free")),
            snapshot_words(row),
            row["address"],
        ]
        for row in report["members"]
    ]
    said = " ".join(filter(None, [sentence(report), health(report), write_lock_sentence(report)]))
    shown = Foldable(columns, rows, at=columns.index("trip"))
    return Group(Text(said, style="bold"), shown, *releases(report), *map(in_words, report["conditions"]))


def releases(report: dict[str, Any]) -> list[Text]:
    """A line for each database release, with the hosts that have it."""
    hosts: dict[str, list[str]] = {}
    for row in report["members"]:
        if row["database"]:
            hosts.setdefault(row["database"], []).append(row["node_id"])
    return [Text(f"{release} on {', '.join(names)}") for release, names in hosts.items()]


def role_of(row: dict[str, Any]) -> str:
    """A member's role, and its kind unless it is a voter."""
    if not row["reachable"]:
        return "unreachable"
    kind = row["kind"]
    role = role_word(row["role"])
    return f"{role}, {kind}" if kind and kind != "voter" else role


def size(count: int | None) -> str | None:
    return None if count is None else decimal(count)


def snapshot_words(row: dict[str, Any]) -> str | None:
    snapshot = snapshot_of(row)
    if snapshot is None:
        return None
    return snapshot["words"] if snapshot["percent"] is None else f"{snapshot['words']}, {snapshot['percent']:.0f} %"
