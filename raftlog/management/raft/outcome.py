"""Look up the outcome of a proposal by its proposal ID or idempotency key.

The lookup uses this host's database. "Not applied yet" does not mean "never", because the entry may still arrive. Ask
again later, or retry the proposal with the same ID or key, which is safe. A session is only reported as expired once a
leader has confirmed that this host is up to date.

examples:
  manage.py raft outcome 2f1c…e0:17              the proposal_id from an OutcomeUnknown message
  manage.py raft outcome 2f1c…e0:18:transaction --timeout 10
  manage.py raft outcome --key order-4711
  manage.py raft outcome --key 8e03978e --scope "user 7" --json

exit codes:
  0  applied; the result is printed
  1  the lookup failed; the message gives the reason
  2  unknown: not applied on this host yet
  3  no longer known: the session has expired, or the result was acknowledged
  4  failed: the proposal changed nothing and never will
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
FAILED: Final = 4  # not 1, which Python uses for any uncaught exception


def add_arguments(parser: CommandParser) -> None:
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("id", nargs="?", metavar="ID", default="", help="the proposal's id")
    which.add_argument("--key", default="", help="an idempotency key")
    parser.add_argument("--scope", default="", help="the scope of the key (default: none)")
    parser.add_argument("--timeout", type=float, default=0.0, help="seconds to wait for the outcome (default: 0)")


def run(options: dict[str, Any], output: Output) -> int:
    if options["scope"] and not options["key"]:
        raise CommandError("--scope requires --key.")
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
