"""Show the cluster's health, and each member's role and progress.

Every member is contacted directly, so this works from any host and without a leader. If this host's node is down, the
list of members is read from the log in DATA_DIR.

A voter is up if it responds, is in contact with the leader and reports no problem; one that hangs or has diverged is
not. Problems are listed below the table, with the commands that fix them and the host to run each on. The admin's
Cluster page shows the same information, and --json includes the problems as "conditions".

On PostgreSQL, a line names the primary, whose server runs all transactions ("primary" in --json). Each node
keeps checking that it can commit there, and reports any failure.

Each node also tries to connect to the others. If one fails, a second table shows which can reach which.

--verbosity 2 adds more columns, the hosts that hold a read lease, the databases' releases and the feature version. With
BACKUP_STORAGE or wss://, it also shows the newest backup and the first certificate to expire. --json has everything.

columns:
  applied    last index applied to the node's database
  behind     entries that the leader has committed and the node has not applied
  contact    seconds since the leader last heard from the node
  trip       smoothed round-trip time from the leader
  free       free disk space

more columns with --verbosity 2:
  committed  highest index that the node knows to be stored on a majority
  backlog    entries that the node knows to be committed and has not applied
  log        size of the log files
  data       size of the data directory
  snapshot   progress of the snapshot that the node is fetching or creating

examples:
  manage.py raft status
  manage.py raft status --verbosity 2
  manage.py raft status --watch            refresh every second until Ctrl-C
  manage.py raft status --json | jq .leader_id

exit codes:
  0  there is a leader, and a majority of the voters is up
  1  there is no leader or no majority, or no majority can commit on PostgreSQL's primary
  2  no member responds, unless there is only one and it needs no node process
  3  the cluster works, but its backups are missing, its archive is stuck, or one of raftlog's tables is unreadable
  4  unknown: too few members answered in time, although those that did are in contact with them
"""

from argparse import SUPPRESS
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, Final

from django.core.management.base import CommandParser
from rich.console import Group, RenderableType
from rich.filesize import decimal
from rich.live import Live
from rich.text import Text

from raftlog.conf import current_settings
from raftlog.management.output import Foldable, Output, render_condition, table
from raftlog.operations.ask import fetch_status
from raftlog.operations.status import reach
from raftlog.operations.status.cells import milliseconds, role_word, snapshot_of
from raftlog.operations.status.collect import collect
from raftlog.operations.status.dates import date_sentences
from raftlog.operations.status.diagnosis import FAR_BEHIND
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations
from raftlog.operations.status.notices import held_back_feature_version, long_held_lock, withheld_leases
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.operations.status.sentences import (
    feature_sentence,
    lease_sentence,
    outdated_members_sentence,
    paused_schedules_sentence,
    primary_sentence,
    sentence,
    temporary_learners_sentence,
    write_lock_sentence,
)
from raftlog.utils import clock

USUAL_COLUMNS: Final = ("node", "role", "applied", "behind", "contact", "trip", "free")  # as on the Cluster page


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--watch", action="store_true", help="refresh every second, cropped to the terminal")
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each node (default: 2)")
    # Django's own option is accepted only before the subcommand's name, and supplies the default.
    parser.add_argument("-v", "--verbosity", type=int, choices=range(4), default=SUPPRESS, help="2 shows more details")


def run(options: dict[str, Any], output: Output) -> int:
    settings, timeout, is_verbose = current_settings(), options["timeout"], options["verbosity"] > 1
    probe = partial(reach.probe, settings, timeout)

    def poll() -> ClusterReport:
        report = collect(settings, partial(fetch_status, settings, timeout=timeout), timeout, probe)
        # The database of a host that is down, behind or not yet a member may lack what the cluster has.
        current = [row.node_id for row in report.members if row.up and (row.behind or 0) <= FAR_BEHIND]
        if report.here in current and report.can_write:  # `migrate` needs a majority
            report.unapplied_migrations = unapplied_migrations(settings.database)
        return report

    report = poll()
    if not options["watch"]:
        show(report, output, is_verbose=is_verbose)
        return report.exit_code
    # On a terminal, the table is redrawn in place. Otherwise, each one is printed after the last.
    screen = Live(console=output.console, auto_refresh=False) if output.is_terminal else nullcontext()
    with suppress(KeyboardInterrupt), screen as live:
        while True:
            if live:
                live.update(rendered(report, is_verbose=is_verbose), refresh=True)
            else:
                show(report, output, is_verbose=is_verbose)
            clock.sleep(1)
            report = poll()
    return report.exit_code


def show(report: ClusterReport, output: Output, *, is_verbose: bool = False) -> None:
    output.result(report.as_data())
    output.show(rendered(report, is_verbose=is_verbose))


def rendered(report: ClusterReport, *, is_verbose: bool = False) -> RenderableType:
    """Render a health summary, the table of members, and anything that needs attention."""
    sentences = [temporary_learners_sentence(report), primary_sentence(report)]
    if is_verbose:
        columns, write_lock = list(cells_of(MemberReport(node_id=""))), write_lock_sentence(report)
        dates = date_sentences(report, clock.wall_seconds())
        sentences += [*releases(report), lease_sentence(report), feature_sentence(report), *dates]
    else:
        columns, write_lock = list(USUAL_COLUMNS), long_held_lock(report)
        sentences += [withheld_leases(report), held_back_feature_version(report)]
    sentences += [outdated_members_sentence(report), paused_schedules_sentence(report)]
    summary = " ".join(filter(None, [sentence(report), report.health, write_lock]))
    rows = [[cells[column] for column in columns] for cells in map(cells_of, report.members)]
    shown = Foldable(columns, rows, at=columns.index("trip"))
    facts = [*links(report), *map(Text, filter(None, sentences))]
    if text := describe_unapplied(current_settings().database, report.unapplied_migrations):
        facts.append(Text(text, style="yellow"))
    return Group(Text(summary, style="bold"), shown, *facts, *map(render_condition, report.conditions))


def cells_of(row: MemberReport) -> dict[str, Any]:
    """Return a member's row of the table, by column."""
    disk = row.disk
    return {
        "node": row.node_id,
        "role": role_of(row),
        "term": row.shown["current_term"],
        "committed": row.shown["commit_index"],
        "applied": row.shown["last_applied"],
        "behind": row.behind,
        "backlog": row.backlog,
        "contact": row.last_contact,
        "trip": milliseconds(row.round_trip),
        "log": size(row.log_bytes),
        "data": size(disk.get("taken")),
        "free": size(disk.get("free")),
        "snapshot": snapshot_progress(row),
        "address": row.address,
    }


def links(report: ClusterReport) -> list[RenderableType]:
    """Return a table of which node can connect to which, or nothing if all can. A dash marks an unknown result."""
    rows = report.members
    if not any(error for row in rows for error in row.reaches.values()):
        return []
    names = [row.node_id for row in rows]
    found = [
        {peer: reach.WORDS.get(error.cause, "fails") if error else "ok" for peer, error in row.reaches.items()}
        for row in rows
    ]
    cells = [[f"from {name}", *map(words.get, names)] for name, words in zip(names, found, strict=True)]
    return [table(["connections", *(f"to {name}" for name in names)], cells)]


def releases(report: ClusterReport) -> list[str]:
    """Return a line for each database release, with the hosts that have that release."""
    hosts: dict[str, list[str]] = {}
    for row in report.members:
        if row.database:
            hosts.setdefault(row.database, []).append(row.node_id)
    return [f"{release} on {', '.join(names)}" for release, names in hosts.items()]


def role_of(row: MemberReport) -> str:
    """Return a member's role, and its kind unless it is a voter."""
    if not (row.reachable or row.up):
        return "unreachable"
    kind = row.kind
    role = role_word(row.role)
    return f"{role}, {kind}" if kind and kind != "voter" else role


def size(count: int | None) -> str | None:
    return None if count is None else decimal(count)


def snapshot_progress(row: MemberReport) -> str | None:
    snapshot = snapshot_of(row)
    if snapshot is None:
        return None
    return snapshot["text"] if snapshot["percent"] is None else f"{snapshot['text']}, {snapshot['percent']:.0f} %"
