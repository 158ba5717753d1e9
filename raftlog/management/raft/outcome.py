"""Say how a proposal ended whose outcome was unknown, by its proposal id or by its idempotency key.

This verb looks into this host's database. "Not so far" does not mean "never", because the entry may still arrive. Ask
again, or propose the same again under the same id or key, which is safe. A session counts as ended only once a leader
has confirmed that this host is up to date.

examples:
  manage.py raft outcome 2f1c…e0:17              the proposal_id of an OutcomeUnknown, as it stands in its message
  manage.py raft outcome 2f1c…e0:18:transaction --timeout 10
  manage.py raft outcome --key order-4711
  manage.py raft outcome --key 8e03978e --scope "user 7" --json

exit codes:
  0  it was applied; its result is printed
  1  nothing was found out: the message says why
  2  it is not known: not applied on this host so far
  3  it is not known any more: its session has ended, or its result was acknowledged
  4  it failed: it changed nothing, and never will
"""

from __future__ import annotations

from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.client.outcome import find
from raftlog.cluster.entries import plain
from raftlog.exceptions import OutcomeUnknown, SessionExpired
from raftlog.management.output import Output

APPLIED: Final = 0
UNKNOWN: Final = 2
FORGOTTEN: Final = 3
FAILED: Final = 4  # not 1, with which Python ends after any error


def add_arguments(parser: CommandParser) -> None:
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("id", nargs="?", metavar="ID", default="", help="the proposal's id")
    which.add_argument("--key", default="", help="an idempotency key")
    parser.add_argument("--scope", default="", help="whose key it is (default: none)")
    parser.add_argument("--timeout", type=float, default=0.0, help="seconds to wait for it (default: 0)")


def run(options: dict[str, Any], output: Output) -> int:
    if options["scope"] and not options["key"]:
        raise CommandError("--scope needs --key")
    try:
        result, failure = find(options["id"], options["timeout"], key=options["key"], scope=options["scope"])
    except OutcomeUnknown as error:
        return _say(output, UNKNOWN, "unknown", error, "yellow")
    except SessionExpired as error:
        return _say(output, FORGOTTEN, "forgotten", error, "yellow")
    except ValueError as error:
        raise CommandError(str(error)) from error
    if failure is not None:
        return _say(output, FAILED, "failed", failure, "red")
    output.result({"outcome": "applied", "result": plain(result)})
    output.line(f"applied: {plain(result)!r}", style="green")
    return APPLIED


def _say(output: Output, code: int, name: str, error: Exception, style: str) -> int:
    output.result({"outcome": name, "error": type(error).__name__, "text": str(error)})
    output.line(f"{name}: {type(error).__name__}: {error}", style=style)
    return code
