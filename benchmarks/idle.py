"""Measure the CPU time and memory of three idle nodes with 300 tables, between two scans of their databases.

PostgreSQL must run on this machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from benchmarks.adopted import Site
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import cpu_seconds, resident_megabytes

TABLES: Final = 300
# An idle node spends most on heartbeats, so it is measured with the default settings and with slower ones.
OPTIONS: Final = {
    "default settings": {},
    "two heartbeats a second": {"HEARTBEAT_INTERVAL": 0.5, "ELECTION_TIMEOUT": 2.5},
}


def cpu_of_processes(site: Site) -> dict[tuple[str, int], float]:
    """Return the CPU seconds of each node and database process, by host and process ID."""
    found = {}
    for node in site.cluster:
        for pid in (node.pid or 0, *site.server_pids(node.node_id)):
            with suppress(OSError):  # it has ended
                found[node.node_id, pid] = cpu_seconds(pid)
    return found


def measure(engine: str, options: dict[str, float], seconds: float) -> list[str]:
    """Return the highest share of a core that a host uses, and the most memory that a node has."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-idle-")))
        site = Site(stack, directory, engine, 0, options)
        with site.client("a") as client:
            client.call("create_other_tables", TABLES)
        site.replicate()
        site.wait_for_scans()
        before = cpu_of_processes(site)
        time.sleep(seconds)
        used = dict.fromkeys("abc", 0.0)
        for (host, pid), total in cpu_of_processes(site).items():
            used[host] += total - before.get((host, pid), 0.0)
        memory = max(resident_megabytes(node.pid or 0)[0] for node in site.cluster)
    return [f"{max(used.values()) / seconds:.1%}", f"{memory:.0f}"]


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--engines", type=comma_separated(str), default="sqlite3,postgresql", help="default: both")
    parser.add_argument("--seconds", type=float, default=30, help="of each measurement (default: %(default)s)")
    options = parser.parse_args()
    tell(describe_machine())
    for engine in options.engines:
        rows = [[name, *measure(engine, each, options.seconds)] for name, each in OPTIONS.items()]
        print_table([f"{engine}, idle with {TABLES} tables", "Share of a core", "Memory, MB"], rows)


if __name__ == "__main__":
    main()
