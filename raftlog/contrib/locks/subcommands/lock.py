"""Run a command while holding a cluster-wide lock.

Waits for the lock (first come, first served), runs the command while renewing the lock, and exits with the command's
exit code. The lock can still be lost if there is no majority for most of --ttl. In that case the command receives
SIGTERM and then SIGKILL before another process can acquire the lock, even if this process is stopped or killed. The
fencing token is passed in RAFTLOG_FENCING_TOKEN. Signals are forwarded to the command; under systemd, set
KillMode=mixed. With --once, the command is skipped if it has already succeeded with that key on any host.

With this entry point, one of many containers applies new migrations, while the others wait for it:

  python manage.py migrate --check || python manage.py raft lock deploy --ttl 3600 -- python manage.py migrate

If the lock tables are missing, they are created first (`migrate raftlog_locks`). Migrations delay renewals, so --ttl
must be more than twice as long as the longest single migration. If the holder crashes, free the lock with
`raft locks --release deploy`.

examples:
  manage.py raft lock nightly --timeout 0 -- python manage.py report     skip the report if another host is running it
  manage.py raft lock import --ttl 30 -- ./import.sh

exit codes:
  0 to 255  the command's own (128 + N: killed by signal N; 127: could not be started); 0 if skipped by --once
  75        the lock was not acquired within --timeout, and the command was not run
  76        the lock was lost, and the command was terminated
  1         no node, no majority, or invalid arguments; the message says which
"""

import argparse
import random
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from django.core.management import call_command
from django.core.management.base import CommandError, CommandParser
from django.db import Error as DatabaseError

from raftlog.client.open_work import delay_shutdown
from raftlog.conf import current_settings
from raftlog.contrib.locks.requirements import require_app, require_tables
from raftlog.exceptions import LockNotAcquired, RaftlogError
from raftlog.exceptions.commands import NotMigrated
from raftlog.management.output import Output
from raftlog.management.wrapped import wrapping
from raftlog.utils import clock

JSON_HELP = ""  # no --json option
PREPARE_TIMEOUT: Final = 60.0  # seconds to create the lock tables
LONGEST_PAUSE: Final = 1.0  # seconds between attempts


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("lock", metavar="NAME", help="name of the lock")
    parser.add_argument("--ttl", type=float, default=60.0, help="seconds until a dead holder's lock expires")
    parser.add_argument("--timeout", type=float, help="seconds to wait for the lock (default: forever)")
    parser.add_argument("--once", metavar="KEY", help="run the command only once per KEY across the cluster")
    add_command(parser)


def add_command(parser: CommandParser) -> None:
    # PARSER preserves the command's own "--" and any options after its name.
    parser.add_argument("command", nargs=argparse.PARSER, metavar="-- CMD", help="the command and its arguments")


def command_of(options: dict[str, Any]) -> list[str]:
    command: list[str] = options["command"]
    return command[1:] if command[0] == "--" else command


def run(options: dict[str, Any], output: Output) -> int:
    require_app()
    from raftlog.contrib.locks import api, commands
    from raftlog.contrib.locks.acquire import Wanted
    from raftlog.contrib.locks.long_wait import report_long_wait
    from raftlog.contrib.locks.models import NAME_LENGTH, Done
    from raftlog.contrib.locks.renew import renewer
    from raftlog.contrib.locks.run_command import NOT_HELD, Signals, Stopped, run_under

    def say(text: str) -> None:
        output.note(f"raft lock: {text}")

    name, key = options["lock"], options["once"]
    # Validate the key first, or the command would run but could not be recorded as done.
    if key is not None and (not 0 < len(key) <= NAME_LENGTH or "\0" in key):
        raise CommandError(f"The --once key has {len(key)} characters. It must have 1 to {NAME_LENGTH}, and no NUL.")
    try:
        wanted = Wanted(name, options["ttl"], options["timeout"])
    except ValueError as error:
        raise CommandError(str(error)) from error
    with wrapping() as inherited, ExitStack() as until_released:
        prepare(say)
        signals = until_released.enter_context(Signals(inherited))
        until_released.callback(renewer.queue_releases)
        try:
            with report_long_wait(name, say), signals.end_waiting():
                lease = api.take(wanted)
        except LockNotAcquired as error:
            say(str(error))
            return NOT_HELD
        except Stopped:  # exiting also cancels the pending lock request
            return 128 + signals.received
        until_released.enter_context(delay_shutdown())
        try:
            # This host has applied the log at least up to the entry that gave this process the lock.
            if key and Done.objects.filter(name=lease.name, key=key).exists():
                say(f"{key!r} is already done")
                return 0
            code = run_under(lease, command_of(options), signals, say=say)
            if key and code == 0:
                try:
                    commands.complete.propose(name=name, owner=lease.owner, key=key)
                except RaftlogError as error:
                    raise CommandError(f"The command ran, but {key!r} may not be recorded as done: {error}") from error
            return code
        finally:
            api.release(lease)


def prepare(say: Callable[[str], None]) -> None:
    """Create the lock tables if they are missing. If several hosts try at once, one of them succeeds."""
    alias = current_settings().database
    deadline = clock.monotonic() + PREPARE_TIMEOUT
    while True:
        try:
            return require_tables("raftlog_locks")
        except NotMigrated as error:
            missing: Exception = error
        try:
            say("creating the lock tables")
            call_command("migrate", "raftlog_locks", database=alias, verbosity=0, interactive=False, skip_checks=True)
        except DatabaseError as error:  # another host was faster, or there is no leader yet
            missing = error
        if clock.monotonic() >= deadline:
            raise CommandError(f"Could not create the lock tables: {missing}. See `raft status`.") from missing
        clock.sleep(random.SystemRandom().uniform(0, LONGEST_PAUSE))
