"""Show decoded log entries: each call of a command with its arguments, outcome and rows, and each transaction's rows.

Entries are read from this host's node, another node (--node) or a data directory (--data-dir). If the local node does
not respond, they are read from DATA_DIR. A directory is neither changed nor locked, so it may be a copy or belong to a
running node.

Without --from, the most recent entries are shown, oldest first. A * marks an uncommitted entry, which a new leader may
still replace. Row values are labeled with the names that their columns had at the time, or with positions if this
host's database does not know those names.
Calls that have committed together have the same index.

A long line, such as that of a bulk write, is cut unless you pass --full. --grep searches the whole line, and also shows
its first match in the part that was cut. --json always has the whole entry.

Values whose names suggest a secret, and the rows that a database error quotes, are hidden unless you pass
--show-secrets. --grep does not find them either.

Times are in UTC, with an offset, so you can pass one to --since, --until or `raft restore --to-time`, each of which
then includes that entry. A time without an offset is interpreted in TIME_ZONE.

With --json, each call and transaction has an "actor" and an "outcome": succeeded, failed (the command raised an
exception; "expected" says whether raises= lists it), rolled_back (it returned after set_rollback()), rejected (the
entry took no effect), pending (not applied on this host yet) or unknown. Only this host's database knows which entries
were rejected, so the outcomes in a copied directory are unknown unless a call failed.

examples:
  manage.py raft log                                     the last 50 entries
  manage.py raft log --from 1200 --limit 200             200 entries, starting at index 1200
  manage.py raft log --from 1200 --to 1200 --full        all rows of one entry
  manage.py raft log --command shop.buy --since "2026-03-01 12:00"
  manage.py raft log --kind transaction --grep 'shop_item.*id=7'
  manage.py raft log --follow                            new entries as they are committed, until Ctrl-C
  manage.py raft log --data-dir /tmp/copy/raft --json    a copied data directory, as JSON lines
  manage.py raft log --no-arguments                      hide application data, so that you can share the output
"""

import contextlib
import datetime
import re
from typing import Any, Final

from django.core.management.base import CommandError, CommandParser
from django.utils import timezone
from django.utils.dateparse import parse_datetime

from raftlog.commands.registry import registry
from raftlog.conf import current_settings
from raftlog.management.options import select_name
from raftlog.management.output import Output
from raftlog.operations.inspection.entries import ALL_VALUES, KIND_NAMES, NO_VALUES, line_of, plain, time_of
from raftlog.operations.inspection.read_log import (
    LogSource,
    Matches,
    NoLog,
    Reader,
    columns_of,
    command_names,
    open_source,
    rejections_of,
)
from raftlog.operations.inspection.redacting_reader import RedactingReader
from raftlog.utils import clock

FOLLOW_INTERVAL: Final = 0.3  # seconds between polls for new entries
MAX_LINE: Final = 2_000  # characters of an entry that are shown without --full
AROUND_MATCH: Final = 200  # characters that are shown on each side of where a match of --grep begins
# The forms of ISO 8601 that nobody types with another meaning. The standard reads "14.59" as a fraction of an hour,
# and "14-15" as 14:00 at the offset -15:00.
_UNAMBIGUOUS_TIME: Final = re.compile(
    r"""
    ( \d{4}-\d\d?-\d\d? | \d{8} )
    (
        [T ] \d\d?
        | [T ] ( \d\d?:\d\d (:\d\d ([.,]\d+)?)? | \d{4} (\d\d)? )
          ( Z | [ ]? ( \+(0\d|1[0-4]) | -(0\d|1[0-2]) ) (:?(00|30|45))? )?
    )?
    """,
    re.VERBOSE | re.ASCII,
)
JSON_HELP = "print each entry as a JSON object on its own line"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--from", type=int, dest="first", metavar="INDEX", help="start at this index")
    parser.add_argument("--to", type=int, dest="last", metavar="INDEX", help="stop at this index")
    parser.add_argument("--limit", type=int, default=50, help="maximum number of entries to show (default: 50)")
    parser.add_argument("--term", type=int, help="only entries of this term")
    parser.add_argument("--kind", choices=sorted(KIND_NAMES.values()), help="only entries of this kind")
    parser.add_argument("--command", metavar="NAME", help="only calls of this command, such as shop.buy or buy")
    parser.add_argument("--since", metavar="TIME", help="earliest time, such as 2026-03-01T12:00:00")
    parser.add_argument("--until", metavar="TIME", help="latest time")
    parser.add_argument("--grep", metavar="REGEX", help="only entries whose output line matches")
    values = parser.add_mutually_exclusive_group()
    values.add_argument("--no-arguments", action="store_true", help="hide arguments, actors, row values and SQL text")
    values.add_argument("--show-secrets", action="store_true", help="also show session keys, passwords and tokens")
    parser.add_argument("--full", action="store_true", help="do not cut long lines")
    parser.add_argument("--follow", action="store_true", help="keep printing new entries")
    parser.add_argument("--node", metavar="ID", help="read from this member")
    parser.add_argument("--data-dir", metavar="PATH", help="read from this data directory")


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    matches = build_filter(options)
    try:
        source = open_source(settings, options["node"], options["data_dir"])
    except NoLog as error:
        output.line(str(error))
        return
    with contextlib.suppress(KeyboardInterrupt), contextlib.closing(source), columns_of(settings.database) as columns:
        if options["command"] is not None:
            matches = only_command(matches, name_of_command(options["command"], source))
        visible = NO_VALUES if options["no_arguments"] else ALL_VALUES
        reader_class = Reader if options["show_secrets"] else RedactingReader
        show(reader_class(source, columns, visible, rejections_of(settings, source)), matches, options, output)


def name_of_command(given: str, source: LogSource) -> str:
    """Return the command that `given` means, which only the log may still have. Raises CommandError."""
    if registry.get(given) is not None:  # no need to read the whole log
        return given
    return select_name([*registry.known(), *command_names(source)], given, option="--command", kind="command")


def only_command(matches: Matches, name: str) -> Matches:
    return lambda entry: entry.get("command") == name and matches(entry)


def show(reader: Reader, matches: Matches, options: dict[str, Any], output: Output) -> None:
    source, limit = reader.source, max(1, options["limit"])
    first = max(options["first"] or 1, source.first_index)
    last = min(options["last"] or source.last_index, source.last_index)
    if options["follow"]:
        last = min(last, last_to_follow(reader, options))
    if options["first"] is None:
        for entry in reversed(reader.newest(matches, first, last, limit)[0][:limit]):
            show_entry(entry, options, output)
    else:
        shown_index = 0
        for shown, entry in enumerate(filter(matches, reader.entries(first, last))):
            if shown >= limit and entry["index"] > shown_index and not options["follow"]:
                output.line(f"More: manage.py raft log --from {entry['index']}", style="dim")
                return
            shown_index = entry["index"]
            show_entry(entry, options, output)
    while options["follow"]:
        clock.sleep(FOLLOW_INTERVAL)
        source.refresh()
        for entry in reader.entries(max(last + 1, source.first_index), last_to_follow(reader, options)):
            last = entry["index"]
            if matches(entry):
                show_entry(entry, options, output)


def last_to_follow(reader: Reader, options: dict[str, Any]) -> int:
    """Return the last index that is committed. In this host's own log, it must also have an outcome."""
    source = reader.source
    last = source.last_index if source.commit_index is None else min(source.commit_index, source.last_index)
    known = None if options["node"] else reader.rejections(0, 0)
    return last if known is None else min(last, known.applied_index)


def show_entry(entry: dict[str, Any], options: dict[str, Any], output: Output) -> None:
    output.result(plain(entry))
    line = format_entry(entry)
    output.line(line if options["full"] else cut(line, options["grep"]))


def cut(line: str, pattern: str | None) -> str:
    """Return the start of a long line, and the surroundings of the first match of `pattern` that it leaves out."""
    if len(line) <= MAX_LINE:
        return line
    parts = [line[:MAX_LINE]]
    matches = re.finditer(pattern, line) if pattern else iter(())
    if match := next((each for each in matches if each.end() > MAX_LINE - AROUND_MATCH), None):
        parts.append(line[max(match.start() - AROUND_MATCH, 0) : match.start() + AROUND_MATCH])
    return " … ".join([*parts, f"(--full shows all {len(line):,} characters)"])


def format_entry(entry: dict[str, Any]) -> str:
    mark = "*" if entry["committed"] is False else " "
    timestamp = entry["time"] if time_of(entry) else f"{'-':<32}"
    return f"{entry['index']:>9}{mark} {entry['term']:>4}  {timestamp}  {entry['kind']:<13} {line_of(entry)}".rstrip()


def build_filter(options: dict[str, Any]) -> Matches:
    """Build the entry filter from the options other than --command. Raises CommandError if one of them is invalid."""
    since, until = parse_time(options["since"], "--since"), parse_time(options["until"], "--until")
    try:
        pattern = re.compile(options["grep"]) if options["grep"] else None
    except re.error as error:
        raise CommandError(f"--grep {options['grep']}: {error}. Use a Python regular expression.") from error

    def matches(entry: dict[str, Any]) -> bool:
        return (
            all(options[name] in (None, entry.get(name)) for name in ("term", "kind"))
            and (since is None or datetime.datetime.fromisoformat(entry["time"]) >= since)
            and (until is None or datetime.datetime.fromisoformat(entry["time"]) <= until)
            and (pattern is None or pattern.search(format_entry(entry)) is not None)
        )

    return matches


def parse_time(text: str | None, option: str) -> datetime.datetime | None:
    """Parse the value of a date and time option. Raises CommandError if it is invalid or ambiguous."""
    if text is None:
        return None
    try:
        parsed = _parse_iso_8601(text)
    except ValueError as error:
        hint = "use the format 2026-03-01T12:00:00, in TIME_ZONE or with an offset such as +00:00"
        raise CommandError(f"{option} {text}: {hint}") from error
    if timezone.is_aware(parsed):
        return parsed
    first, second = (timezone.make_aware(parsed.replace(fold=fold)) for fold in (0, 1))
    if first.utcoffset() != second.utcoffset():
        how = "repeat" if first.timestamp() < second.timestamp() else "skip"
        raise CommandError(
            f"{option} {text}: the clocks of {first.tzinfo} {how} that time, because of daylight saving time. "
            f"Add the offset, as in {first.isoformat()} or {second.isoformat()}"
        )
    return first


def _parse_iso_8601(text: str) -> datetime.datetime:
    """Parse an ISO 8601 date, with or without a time. Raises ValueError if the text is invalid or ambiguous."""
    normalized = " ".join(text.upper().split()).replace(" UTC", "Z").replace(" Z", "Z")
    if not _UNAMBIGUOUS_TIME.fullmatch(normalized):
        raise ValueError(text)
    return parse_datetime(normalized) or datetime.datetime.strptime(normalized, "%Y-%m-%d")
