"""Keep a command running on exactly one host, chosen by an election of its own.

Start this on every host, under systemd, supervisor or in a container. One host runs the command while the others wait.
When the command exits, either a waiting host takes over or this one restarts the command. If the host dies, another
starts the command within about --ttl seconds. A host that is cut off loses the lock: that host's command receives
SIGTERM and then SIGKILL before another host can win, even if this process is stopped or killed. RAFTLOG_FENCING_TOKEN
holds a token that increases with every run. Signals are forwarded to the command; under systemd, set KillMode=mixed.

For cron jobs, see `raft lock --once KEY`, which runs a command once per key.

examples:
  manage.py raft singleton -- celery -A shop beat
  manage.py raft singleton --name mails -- python manage.py send_mails

exit codes:
  0  stopped by a signal, and the command has exited
  1  invalid arguments, or the lock tables are missing
"""

from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.client.open_work import delay_shutdown
from raftlog.contrib.locks.requirements import require_app, require_tables
from raftlog.contrib.locks.singleton import DEFAULT_NAME, DEFAULT_TTL, lock_name
from raftlog.contrib.locks.subcommands.lock import add_command, command_of
from raftlog.management.output import Output
from raftlog.management.wrapped import wrapping
from raftlog.utils import clock

JSON_HELP = ""  # no --json option
PAUSE: Final = 1.0  # seconds to wait after the command exits, so that another host can win


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--name", default=DEFAULT_NAME, help=f"election name; use one per command (default: {DEFAULT_NAME!r})"
    )
    parser.add_argument("--ttl", type=float, default=DEFAULT_TTL, help=f"lease in seconds (default: {DEFAULT_TTL:g})")
    add_command(parser)


def run(options: dict[str, Any], output: Output) -> None:
    require_app()
    from raftlog.contrib.locks import api
    from raftlog.contrib.locks.acquire import Wanted
    from raftlog.contrib.locks.renew import renewer
    from raftlog.contrib.locks.run_command import Signals, Stopped, run_under

    def say(text: str) -> None:
        output.note(f"raft singleton: {text}")

    name, command = options["name"], command_of(options)
    try:
        wanted = Wanted(lock_name(name), options["ttl"])
    except ValueError as error:
        raise CommandError(str(error)) from error
    with wrapping() as inherited, Signals(inherited) as signals:
        require_tables("raftlog_locks")
        try:
            while True:
                with signals.end_waiting():
                    lease = api.take(wanted)
                say(f"this host runs {name!r} (token {lease.token})")
                with delay_shutdown():
                    try:
                        code = run_under(lease, command, signals, say=say)
                    finally:
                        api.release(lease)
                say(f"{command[0]} ended with {code}")
                with signals.end_waiting():
                    clock.sleep(PAUSE)
        except Stopped:
            renewer.queue_releases()
