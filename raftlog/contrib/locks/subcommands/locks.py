"""List locks with their holders, waiters, fencing tokens and expiry, or force one to be released.

The list is read from this host's database. `expires in` is relative to the most recent lock operation, because the lock
clock only advances with those operations. A negative value means that the next process to ask will get the lock.

--release NAME takes the lock away from its holder, which notices at its next renewal, within a third of the lock's TTL.
Until then, two processes may hold the lock, so only do this if the holder is gone or fencing tokens protect your data.

examples:
  manage.py raft locks
  manage.py raft locks --json | jq '.locks[] | select(.state == "holds")'
  manage.py raft locks --release nightly
"""

from datetime import datetime
from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.contrib.locks.requirements import require_app
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--release", metavar="NAME", help="force this lock to be released, after confirmation")
    parser.add_argument("--token", type=int, default=0, help="with --release, only release the holder with this token")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    require_app()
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
            datetime.fromisoformat(each["since"]).isoformat(timespec="seconds"),
            f"{each['expires_in']:.1f} s",
        )
        for each in found
    ]
    if rows:
        output.show(table(("lock", "state", "token", "process", "since", "expires in"), rows))
    else:
        output.line("no locks are held")


def _release(found: list[dict[str, Any]], options: dict[str, Any], output: Output) -> None:
    from raftlog.contrib.locks.tables import force_release

    name, token = options["release"], options["token"]
    held = [each for each in found if each["name"] == name and each["state"] == "holds" and token in (0, each["token"])]
    if not held:
        what = f" with token {token}" if token else ""
        raise CommandError(f"Lock {name!r} is not held{what}. Run `manage.py raft locks` to list the locks.")
    for each in held:
        output.line(f"{name}: held by {each['who']} since {each['since']}, token {each['token']}")
    confirm(output, "Release the lock? Its holder may keep working until its next renewal.", options)
    # Release by token, because another process may have acquired the lock during the prompt.
    count = sum(force_release(name, each["token"]) for each in held)
    output.result({"released": count})
    output.line(f"{name}: released {count} holder(s)", style="green")
