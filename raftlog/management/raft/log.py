"""Show entries of the log, decoded: commands with their arguments, transactions with their rows.

The entries come from this host's node, from another one (--node), or from a folder (--data-dir). If no node
answers, they come from DATA_DIR. A folder is only read, and not locked. So this works beside a running node, and on
a copy.

Without --from it shows the newest entries, the oldest of them first. A * marks an entry that is not committed:
another leader may still replace it. Values of a row have the names of their columns, or numbers if the table had
another shape then.

examples:
  manage.py raft log                                     the newest 50 entries
  manage.py raft log --from 1200 --limit 200             a page, from an index on
  manage.py raft log --command shop.buy --since "2026-03-01 12:00"
  manage.py raft log --kind transaction --grep 'shop_item.*id=7'
  manage.py raft log --follow                            new entries as they are committed; Ctrl-C ends it
  manage.py raft log --data-dir /tmp/copy/raft --json    a copied folder, as JSON lines
  manage.py raft log --no-arguments                      no value of the application's, to show to others
"""

from __future__ import annotations

import contextlib
import datetime
import re
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser
from django.utils import timezone
from django.utils.dateparse import parse_datetime

from raftlog.cluster.entries import KIND_NAMES, line_of, plain
from raftlog.cluster.read_log import Matches, Reader, columns_of, open_source
from raftlog.conf import load_settings
from raftlog.management.output import Output
from raftlog.runtime import clock

FOLLOW_INTERVAL: Final = 0.3  # seconds between two looks for new entries


JSON_HELP = "print one JSON object a line, one for each entry"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--from", type=int, dest="first", metavar="INDEX", help="the first entry to look at")
    parser.add_argument("--to", type=int, dest="last", metavar="INDEX", help="the last one")
    parser.add_argument("--limit", type=int, default=50, help="show at most so many (default: 50)")
    parser.add_argument("--term", type=int, help="only of this term")
    parser.add_argument("--kind", choices=sorted(KIND_NAMES.values()), help="only of this kind")
    parser.add_argument("--command", metavar="NAME", help="only this command")
    parser.add_argument("--since", metavar="TIME", help="only from this log time on, such as 2026-03-01T12:00:00")
    parser.add_argument("--until", metavar="TIME", help="only up to it")
    parser.add_argument("--grep", metavar="REGEX", help="only where the line shown matches")
    parser.add_argument("--no-arguments", action="store_true", help="hide arguments and values of rows")
    parser.add_argument("--follow", action="store_true", help="go on with new entries")
    parser.add_argument("--node", metavar="ID", help="ask this member")
    parser.add_argument("--data-dir", metavar="PATH", help="read this folder")


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    matches = matching(options)
    with (
        contextlib.suppress(KeyboardInterrupt),
        contextlib.closing(open_source(settings, options["node"], options["data_dir"])) as source,
        columns_of(settings.database) as columns,
    ):
        show(Reader(source, columns, arguments=not options["no_arguments"]), matches, options, output)


def show(reader: Reader, matches: Matches, options: dict[str, Any], output: Output) -> None:
    source, limit = reader.source, max(1, options["limit"])
    first = max(options["first"] or 1, source.first_index)
    last = min(options["last"] or source.last_index, source.last_index)
    if options["follow"] and source.commit_index is not None:
        last = min(last, source.commit_index)
    if options["first"] is None:
        for entry in reader.newest(matches, first, last, limit):
            show_entry(entry, output)
    else:
        for shown, entry in enumerate(filter(matches, reader.entries(first, last))):
            if shown == limit and not options["follow"]:
                output.line(f"More: manage.py raft log --from {entry['index']}", style="dim")
                return
            show_entry(entry, output)
    while options["follow"]:
        clock.sleep(FOLLOW_INTERVAL)
        source.refresh()
        end = source.last_index if source.commit_index is None else min(source.commit_index, source.last_index)
        for entry in reader.entries(max(last + 1, source.first_index), end):
            last = entry["index"]
            if matches(entry):
                show_entry(entry, output)


def show_entry(entry: dict[str, Any], output: Output) -> None:
    output.result(plain(entry))
    output.line(rendered(entry))


def rendered(entry: dict[str, Any]) -> str:
    mark = "*" if entry["committed"] is False else " "
    moment = entry["time"].removesuffix("+00:00")
    return f"{entry['index']:>9}{mark} {entry['term']:>4}  {moment}  {entry['kind']:<13} {line_of(entry)}".rstrip()


def matching(options: dict[str, Any]) -> Matches:
    """The filter that the options describe. Raises CommandError if one of them cannot be read."""
    since, until = moment(options["since"], "--since"), moment(options["until"], "--until")
    try:
        pattern = re.compile(options["grep"]) if options["grep"] else None
    except re.error as error:
        raise CommandError(f"--grep {options['grep']}: {error}. Give a regular expression of Python") from error

    def matches(entry: dict[str, Any]) -> bool:
        return (
            all(options[name] in (None, entry.get(name)) for name in ("term", "kind", "command"))
            and (since is None or datetime.datetime.fromisoformat(entry["time"]) >= since)
            and (until is None or datetime.datetime.fromisoformat(entry["time"]) <= until)
            and (pattern is None or pattern.search(rendered(entry)) is not None)
        )

    return matches


def moment(text: str | None, option: str) -> datetime.datetime | None:
    """The value of an option that is a time. Raises CommandError if the text is no time."""
    if text is None:
        return None
    try:
        parsed = parse_datetime(text) or datetime.datetime.strptime(text, "%Y-%m-%d")
    except ValueError as error:
        hint = "write it as 2026-03-01T12:00:00, in the time zone of the settings or with +00:00"
        raise CommandError(f"{option} {text}: {hint}") from error
    return timezone.make_aware(parsed) if timezone.is_naive(parsed) else parsed
