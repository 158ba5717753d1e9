"""Run a command while holding a lock of the whole cluster.

This verb waits for the lock, in the order of those who ask. Then it runs the command, and ends with its exit code. It
renews the lock meanwhile. The lock can still be lost, if there is no majority for most of --ttl. Then the command gets
SIGTERM and later SIGKILL, before another process can have the lock. That works even if this process is stopped or
killed. The command finds the fencing token in RAFTLOG_FENCE. SIGTERM, SIGHUP and SIGINT are passed on.

One container of many runs the deployment step. The others wait for it, see that it is done, and skip it:

  manage.py raft lock deploy --once "$RELEASE" -- python manage.py migrate

If the tables of locks are missing, this verb makes them first (`migrate raftlog_locks`). A migration holds back
renewals: --ttl must be longer than twice the longest single migration.

examples:
  manage.py raft lock nightly --wait 0 -- python manage.py report     not while another host does it
  manage.py raft lock import --ttl 30 -- ./import.sh

exit codes:
  0 to 255  the command's (128 + N: ended by signal N; 127: it could not be started); 0 too if --once was done before
  75        the lock was not to be had within --wait; the command was not run
  76        the lock was lost, and the command was ended
  1         no node, no majority, a mistake in the arguments: the message says which
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Callable
from typing import Any, Final

from django.core.management import call_command
from django.core.management.base import CommandError, CommandParser
from django.db import Error as DatabaseError

from raftlog.contrib import require_tables
from raftlog.contrib.locks.exceptions import LockNotAcquired
from raftlog.exceptions import NotMigrated, RaftlogError
from raftlog.management.output import Output
from raftlog.runtime import clock

BATTERY = "raftlog.contrib.locks"
JSON_HELP = ""  # it has no --json
PREPARE_TIMEOUT: Final = 60.0  # seconds to make the tables of locks
LONGEST_PAUSE: Final = 1.0  # seconds between two attempts


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("lock", metavar="NAME", help="the lock")
    parser.add_argument("--ttl", type=float, default=60.0, help="seconds after which a dead holder is forgotten")
    waiting = parser.add_mutually_exclusive_group()
    waiting.add_argument("--wait", type=float, help="seconds to wait for it (default: for ever)")
    waiting.add_argument("--nonblocking", action="store_const", const=0.0, dest="wait", help="as --wait 0")
    parser.add_argument("--once", metavar="KEY", help="run it once for each KEY, in the whole cluster")
    add_command(parser)


def add_command(parser: CommandParser) -> None:
    # PARSER keeps a "--" of the command's own, and options that follow its name.
    parser.add_argument("command", nargs=argparse.PARSER, metavar="-- CMD", help="what to run, with its arguments")


def command_of(options: dict[str, Any]) -> list[str]:
    command: list[str] = options["command"]
    return command[1:] if command[0] == "--" else command


def run(options: dict[str, Any], output: Output) -> int:
    from raftlog.contrib.locks import api, commands
    from raftlog.contrib.locks.acquire import Wanted
    from raftlog.contrib.locks.models import NAME_LENGTH, Done
    from raftlog.contrib.locks.run_command import NOT_HELD, Signals, Stopped, run_under

    def say(text: str) -> None:
        output.note(f"raft lock: {text}")

    name, key = options["lock"], options["once"]
    # Checked first: with a wrong key the command would run, and could not be noted as done.
    if key is not None and (not 0 < len(key) <= NAME_LENGTH or "\0" in key):
        raise CommandError(f"the key of a step has {len(key)} characters; give it 1 to {NAME_LENGTH}, no NUL")
    try:
        wanted = Wanted(name, options["ttl"], options["wait"])
    except ValueError as error:
        raise CommandError(str(error)) from error
    prepare(say)
    with Signals() as signals:
        try:
            with signals.end_waiting():
                fence = api.take(wanted)
        except LockNotAcquired as error:
            say(str(error))
            return NOT_HELD
        except Stopped:  # the end of this process also takes back the request for the lock
            return 128 + signals.received
        try:
            # This host has applied the log at least up to the entry that gave it the lock.
            if key and Done.objects.filter(name=fence.name, key=key).exists():
                say(f"{key!r} is done already")
                return 0
            code = run_under(fence, command_of(options), signals, say=say)
            if key and code == 0:
                try:
                    commands.complete.propose(name=name, owner=fence.owner, key=key)
                except RaftlogError as error:
                    raise CommandError(f"the command has run, but {key!r} may not be noted as done: {error}") from error
            return code
        finally:
            api.release(fence)


def prepare(say: Callable[[str], None]) -> None:
    """Make the tables of locks if they are missing. Many hosts may try it at once, and one of them succeeds."""
    deadline = clock.monotonic() + PREPARE_TIMEOUT
    while True:
        try:
            return require_tables("raftlog_locks")
        except NotMigrated as error:
            missing: Exception = error
        try:
            say("the tables of locks are made first")
            call_command("migrate", "raftlog_locks", verbosity=0, interactive=False, skip_checks=True)
        except DatabaseError as error:  # another host was faster, or no leader is there yet
            missing = error
        if clock.monotonic() >= deadline:
            raise CommandError(f"the tables of locks could not be made: {missing}. See `raft status`") from missing
        clock.sleep(random.SystemRandom().uniform(0, LONGEST_PAUSE))
