"""List the locks: holders, waiters, fencing tokens, when they expire; or take one away.

The list comes from this host's database. `expires in` counts from the last command of any lock, because the clock
of the locks stands still between commands. A lock whose value is below zero is free for the next process that asks.

--release NAME takes the lock from its holder. The holder notices that at its next renewal, within a third of its
ttl. Until then two processes may hold the lock. So use it only if the holder is gone, or if fencing tokens protect
your data.

examples:
  manage.py raft locks
  manage.py raft locks --json | jq '.locks[] | select(.state == "holds")'
  manage.py raft locks --release nightly
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table

BATTERY = "raftlog.contrib.locks"


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--release", metavar="NAME", help="take this lock from its holders; asks first")
    parser.add_argument("--token", type=int, default=0, help="with --release: only from the holder with this token")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    from raftlog.contrib.locks.tables import listing

    found = listing()
    if options["release"]:
        _release(found, options, output)
        return
    output.result({"locks": found})
    rows = [
        (
            each["name"],
            each["state"],
            str(each.get("token", "")),
            each["who"],
            each["since"][:19].replace("T", " "),
            f"{each['expires_in']:.1f} s",
        )
        for each in found
    ]
    if rows:
        output.show(table(("lock", "", "token", "who", "since (UTC)", "expires in"), rows))
    else:
        output.line("no locks are held")


def _release(found: list[dict[str, Any]], options: dict[str, Any], output: Output) -> None:
    from raftlog.contrib.locks.tables import force_release

    name, token = options["release"], options["token"]
    held = [each for each in found if each["name"] == name and each["state"] == "holds" and token in (0, each["token"])]
    if not held:
        what = f" with token {token}" if token else ""
        raise CommandError(f"nobody holds {name!r}{what}: `manage.py raft locks` lists the locks")
    for each in held:
        output.line(f"{name}: held by {each['who']} since {each['since']}, token {each['token']}")
    confirm(output, "Take it away? The holder may go on until its next renewal.", options)
    # By their tokens: another process may have got the lock while the question was open.
    count = sum(force_release(name, each["token"]) for each in held)
    output.result({"released": count})
    output.line(f"{name}: taken away from {count}", style="green")
