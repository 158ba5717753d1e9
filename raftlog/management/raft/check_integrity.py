"""Verify every checksum in the log and, with --database, the integrity of the database.

This changes nothing and takes no lock, so you can use the command on a running node or on a copy of the node's data
directory. The command reads every record and footer of every segment, the term and vote, and the directory's identity.
That is more than a node reads at startup, when it trusts the footers. A running node performs the same check in
the background once an hour, at 512 KiB a second; `raft status --json` reports that check as "scrub". Use
`raft repair` to fix any damage.

examples:
  manage.py raft check-integrity
  manage.py raft check-integrity --data-dir /backup/shop/raft
  manage.py raft check-integrity --database    SQLite's integrity_check and foreign_key_check; PostgreSQL's amcheck
  manage.py raft check-integrity --json | jq '.findings[].path'

exit codes:
  0  everything is intact
  1  damage was found; each line gives the file, the offset and the entries
  2  there is no log to verify
"""

import os
from dataclasses import asdict, dataclass, field
from typing import Any, Final

from django.core.management.base import CommandParser
from django.db import DatabaseError, connections
from django.template.defaultfilters import pluralize

from raftlog.apply.administration import administration_of
from raftlog.conf import current_settings
from raftlog.management.output import Output
from raftlog.raft.log.data_directory import METADATA
from raftlog.raft.log.filesystem import FileSystem, RealFileSystem
from raftlog.raft.log.verify import Finding, check_directory, still_found, total_bytes
from raftlog.utils import clock

INTACT, DAMAGED, NO_LOG = 0, 1, 2
RECHECK_DELAYS: Final = (0.2, 1.0)  # seconds before rechecking a finding that a concurrent write may explain


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--data-dir", metavar="PATH", help="the directory to verify (default: DATA_DIR)")
    parser.add_argument("--database", action="store_true", help="check the database as well")


def run(options: dict[str, Any], output: Output) -> int:
    settings = current_settings()
    directory = os.fspath(options["data_dir"] or settings.data_dir)
    filesystem = RealFileSystem()
    names = filesystem.list_directory(directory) if os.path.isdir(directory) else []
    if METADATA not in names and not any(name.endswith(".segment") for name in names):
        output.result({"ok": False, "directory": directory, "error": "no log found"})
        output.line(f"{directory} contains no log. Pass a node's data directory with --data-dir.", style="red")
        return NO_LOG
    checked = verify_data_directory(filesystem, directory, output)
    for finding in checked.findings:
        output.line(str(finding), style="red")
    if checked.findings:
        output.line("Stop the node that uses this directory, then run: manage.py raft repair", style="red")
    else:
        segments = f"{checked.segments} segment{pluralize(checked.segments)}"
        read = f"{segments}, {checked.entries:,} entries, {checked.read_bytes:,} bytes"
        output.line(f"{directory}: {read}: all intact", style="green")
    problems: list[str] = []
    database = None
    if options["database"]:
        summary, problems = check_database(settings.database, output)
        database = {"vendor": connections[settings.database].vendor, "checked": summary, "problems": problems}
        for text in problems or [summary]:
            output.line(f"database {settings.database}: {text}", style="red" if problems else "green")
        if problems:
            output.line("If the database is damaged, stop the node, then: manage.py raft repair --database", "red")
    ok = not checked.findings and not problems
    findings = [finding_as_data(finding) for finding in checked.findings]
    output.result({"ok": ok, "directory": directory, **asdict(checked), "findings": findings, "database": database})
    return INTACT if ok else DAMAGED


@dataclass(slots=True)
class CheckedDirectory:
    """The result of verify_data_directory(). `entries` includes entries that a truncation has removed."""

    findings: list[Finding] = field(default_factory=list)
    segments: int = 0
    read_bytes: int = 0
    entries: int = 0


def verify_data_directory(filesystem: FileSystem, directory: str, output: Output) -> CheckedDirectory:
    """Read everything, then recheck damage that may be a running node's unfinished write. Raises OSError."""
    checked = CheckedDirectory()
    paths = set()
    total = total_bytes(filesystem, directory)
    with output.progress("reading the log") as on_progress:
        for seen in check_directory(filesystem, directory):
            if isinstance(seen, Finding):
                checked.findings.append(seen)
                continue
            paths.add(seen.path)
            checked.read_bytes += seen.size
            checked.entries += seen.entries
            on_progress(checked.read_bytes, total)
    checked.segments = len(paths)
    for wait in RECHECK_DELAYS:
        if any(finding.is_in_use for finding in checked.findings):
            clock.sleep(wait)
            checked.findings = still_found(filesystem, directory, checked.findings)
    return checked


def finding_as_data(finding: Finding) -> dict[str, Any]:
    return {"path": finding.path, "offset": finding.offset, "what": finding.what, "entries": finding.entries}


def check_database(alias: str, output: Output) -> tuple[str, list[str]]:
    """Run the database's own checks. Return what was checked, and a sentence for each problem."""
    connection = connections[alias]
    output.line(f"checking database {alias} ({connection.vendor}) …")
    try:
        return administration_of(connection).check_integrity()
    except DatabaseError as error:
        return "", [f"it cannot be read: {error}"]
