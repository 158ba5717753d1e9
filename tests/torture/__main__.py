"""The command: `python -m tests.torture --minutes 5`."""

import argparse
import json
import os
import secrets
import signal
import sys
from pathlib import Path

from rich.console import Console
from rich.live import Live
from rich.text import Text

from raftlog.exceptions import RaftlogError
from raftlog.utils import clock
from tests.torture.options import READS, Options
from tests.torture.run import WORKLOADS, torture, workload_of
from tests.torture.schedule import BY_NAME, CONNECTION_FAULTS, OUTAGE_FAULTS, SILENCE_FAULTS

ON_POSTGRESQL = ("orm", "fresh-reads", "mixed", "random-commands", "scheduled")
FAULT_GROUPS = {"silences": SILENCE_FAULTS, "outages": OUTAGE_FAULTS}
LINE_INTERVAL = 10.0  # seconds between two lines of progress where there is no terminal

EPILOG = """\
Starts nodes (`manage.py raft run`, each with a database of its own) and client processes, and strikes them with the
faults of --list-faults, alone and together, after a schedule drawn from the seed. At the end all is healed, and it is
checked that all databases and logs are equal, that every node that must stop did and no other, and that the workload
found none of its promises broken.

workloads:
{workloads}

--engine postgresql gives each node a PostgreSQL server, which is killed and paused too. It uses proxies as network,
which do not cut the connections to the servers. The workload orm then runs at READ COMMITTED, with select_for_update()
and advisory locks. No advisory lock may have two holders whose connections both work. Every few minutes, the primary's
server keeps running but cannot commit. The other hosts must then write on a new primary within 15 s or, if all servers
share the fault, leadership may move at most twice a minute. Filling a server's disk needs root.

With --all-hosts, every sixth round slows the disks of all logs, or keeps pausing all hosts, for 30 to 40 s. A write
must be acknowledged in the last 20 s of each. Add --default-timeouts, because some workloads shorten PROPOSAL_TIMEOUT.

With --workload orm, --faults also takes `silences` (proxies forget the open connections) and `outages` (of over a
minute), or any one of them. Each comes at least once, and every host must write within 15 s of being able to connect.

Network namespaces (--network netns; root on Linux) lose what is cut; proxies hold it back. No fault touches the machine
itself: disks fill up, slow down and fail by a file system that their settings put in place (disk_faults.py).

exit codes:
  0  passed
  1  violated: the report says what, and where the databases, logs and records of the run are
  2  not started, or not finished
"""


class Progress:
    """Shows the progress on stderr: one line that changes on a terminal, else a line every ten seconds."""

    def __init__(self) -> None:
        self._console = Console(stderr=True, highlight=False)
        self._live = Live(console=self._console, refresh_per_second=4, transient=True)
        self._began = clock.monotonic()
        self._next_line = 0.0

    def __enter__(self) -> Progress:
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._live.stop()

    def tell(self, text: str) -> None:
        now = clock.monotonic()
        line = f"{now - self._began:7.1f} s  {text}"
        if self._console.is_terminal:
            self._live.update(Text(line, no_wrap=True, overflow="ellipsis"))
        elif now >= self._next_line or not text.startswith("round"):
            self._next_line = now + LINE_INTERVAL
            self._console.print(line, soft_wrap=True, markup=False)


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(
        prog="python -m tests.torture",
        description="Real nodes under real faults.",
        epilog=EPILOG.format(workloads="\n".join(f"  {name:<17}{each.__doc__}" for name, each in WORKLOADS.items())),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    made.add_argument("--minutes", type=float, default=2.0, help="how long faults strike (default 2)")
    made.add_argument("--nodes", type=int, default=5, help="how many nodes (default 5)")
    made.add_argument("--seed", type=int, help="of the schedule (default: a fresh one; it is printed)")
    made.add_argument("--network", choices=("auto", "netns", "proxy"), default="auto", help="how pairs are cut")
    made.add_argument("--workload", choices=WORKLOADS, default="commands", help="what clients do")
    made.add_argument("--engine", choices=("sqlite", "postgresql"), default="sqlite", help="see below")
    made.add_argument("--mutation", default="", help="a bug that must be found; see --list-mutations")
    made.add_argument("--all-hosts", action="store_true", help="add faults that strike all hosts at once; see below")
    made.add_argument("--default-timeouts", action="store_true", help="for elections and proposals")
    made.add_argument("--no-leases", action="store_true", help="with RAFTLOG['LEASES'] = False")
    made.add_argument("--reads", type=int, default=READS, help=f"that fresh-reads checks at least (default {READS})")
    made.add_argument("--tls", action="store_true", help="use wss:// between the nodes (requires netns)")
    made.add_argument("--list-mutations", action="store_true", help="name the bugs and their workloads, and end")
    made.add_argument("--faults", metavar="NAME,…", help="only these (default: all that suit the workload)")
    made.add_argument("--list-faults", action="store_true", help="name the faults and end")
    made.add_argument("--clients", type=int, default=4, help="client processes (default 4)")
    made.add_argument("--threads", type=int, default=3, help="threads in each of them (default 3)")
    made.add_argument("--json", action="store_true", help="the report as one JSON object on stdout")
    made.add_argument("--report", type=Path, metavar="FILE", help="write the report, as text, here too")
    made.add_argument("--directory", type=Path, help="where databases, logs and records go; kept (default: temporary)")
    return made


def kinds_of(made: argparse.ArgumentParser, given: argparse.Namespace) -> tuple[str, ...]:
    """Return the faults that --faults names. Exits if the other options do not allow them."""
    names = given.faults.split(",") if given.faults else []
    kinds = tuple(kind for name in names for kind in FAULT_GROUPS.get(name, (name,)))
    if not set(kinds).isdisjoint(SILENCE_FAULTS) and given.network == "netns":
        made.error("--faults: only proxies can silence a connection, so leave out --network netns")
    if not set(kinds).isdisjoint(CONNECTION_FAULTS) and given.clients < given.nodes:
        made.error(f"--faults: every host must write, so raise --clients from {given.clients} to {given.nodes}")
    return kinds


def main(arguments: list[str] | None = None) -> int:
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.torture.torture_site.settings")
    made = parser()
    given = made.parse_args(arguments)
    if given.list_faults:
        sys.stdout.write("".join(f"{kind.name:<25} {kind.title}\n" for kind in BY_NAME.values()))
        return 0
    if given.list_mutations:
        sys.stdout.write("".join(f"{bug:<30} {name}\n" for name, each in WORKLOADS.items() for bug in each.mutations))
        return 0
    if given.engine != "sqlite" and (given.workload not in ON_POSTGRESQL or given.network == "netns"):
        made.error(f"--engine postgresql needs --workload {' or '.join(ON_POSTGRESQL)}, and does not work with netns")
    if given.minutes <= 0 or not 1 <= given.nodes <= 9 or given.clients < 1 or given.threads < 1:
        made.error("--minutes, --clients and --threads must be positive, --nodes from 1 to 9")
    kinds = kinds_of(made, given)
    options = Options(
        minutes=given.minutes,
        seed=secrets.randbelow(1 << 31) if given.seed is None else given.seed,
        nodes=given.nodes,
        network=given.network if given.engine == "sqlite" and set(kinds).isdisjoint(SILENCE_FAULTS) else "proxy",
        clients=given.clients,
        threads=given.threads,
        kinds=kinds,
        workload=given.workload,
        engine=given.engine,
        all_hosts=given.all_hosts,
        default_timeouts=given.default_timeouts,
        tls=given.tls,
        leases=not given.no_leases,
        reads=given.reads,
        mutation=given.mutation,
        directory=given.directory,
    )
    workload = workload_of(options)
    if options.mutation and options.mutation not in workload.mutations:
        made.error(f"--mutation: this workload has {', '.join(workload.mutations) or 'none'}; see --list-mutations")
    if unknown := [name for name in options.kinds if name not in (*workload.kinds, *workload.optional_kinds)]:
        made.error(f"--faults: {', '.join(unknown)} not known to this workload; it has {', '.join(workload.kinds)}")
    # SIGTERM must end what was started, too: as an exception, like Ctrl-C.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    try:
        with Progress() as progress:
            progress.tell(f"seed {options.seed}: {options.command}")
            report = torture(options, progress.tell)
    except (RaftlogError, OSError) as error:
        sys.stderr.write(f"{type(error).__name__}: {error}\n")
        return 2
    except KeyboardInterrupt:
        return 2
    text = report.text()
    if given.report:
        given.report.write_text(text)
    sys.stdout.write(json.dumps(report.as_json()) + "\n" if given.json else text)
    return 1 if report.violations else 0


if __name__ == "__main__":
    sys.exit(main())
