"""Compare raftlog's log with etcd, and its ORM with rqlite, by writing 100-byte values to clusters of three.

Every system syncs a write to the disks of a majority. The systems run in turn, and the table shows the medians.
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.loops import closed_loop, pipelined
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import cpu_seconds, family
from benchmarks.systems import etcd, raftlog, rqlite

SYSTEMS: Final[dict[str, Any]] = {
    "raftlog": partial(raftlog.start, "log"),
    "etcd": etcd.start,
    "raftlog-orm": partial(raftlog.start, "database"),
    "rqlite": rqlite.start,
}


def missing(name: str) -> str:
    """Return what must be installed to measure a system, or an empty string."""
    if name == "etcd" and not (shutil.which("etcd") and importlib.util.find_spec("grpc")):
        return "etcd and grpcio"
    return "rqlited" if name == "rqlite" and not shutil.which("rqlited") else ""


def _servers_cpu() -> float:
    """Between two measurements, no process of the load generator is running."""
    return sum(cpu_seconds(pid) for pid in family(os.getpid()) if pid != os.getpid())


def measure(target: Any, clients: list[int], seconds: float) -> Iterator[tuple[str, float]]:
    """Yield the title and the figure of each column."""
    for count in clients:
        before = _servers_cpu()
        measured = closed_loop(target, count, seconds)
        yield f"Writes/s, {count} client{'s' * (count > 1)}", measured.per_second
    yield f"CPU µs of the servers per write, {count} clients", 1e6 * (_servers_cpu() - before) / measured.count
    if hasattr(target, "pipeline"):
        yield "Writes/s, pipelined", pipelined(target, seconds).per_second


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--systems", type=comma_separated(str), default=",".join(SYSTEMS), help="default: %(default)s")
    parser.add_argument("--clients", type=comma_separated(int), default="1,64", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of one measurement (default: 3)")
    parser.add_argument("--repeats", type=int, default=3, help="default: 3")
    options = parser.parse_args()
    if unknown := set(options.systems) - SYSTEMS.keys():
        parser.error(f"there is no system named {min(unknown)}; choose from {', '.join(SYSTEMS)}")
    print(describe_machine())
    found: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for name in options.systems * options.repeats:
        tell(f"{name} is skipped. To measure it, install {missing(name)}" if missing(name) else name)
        if not missing(name):
            with tempfile.TemporaryDirectory(prefix="raftlog-logs-") as path, SYSTEMS[name](Path(path)) as target:
                for title, figure in measure(target, options.clients, options.seconds):
                    found[name][title].append(figure)
    titles = list(dict.fromkeys(title for figures in found.values() for title in figures))
    rows = [
        [name, *(f"{median(of[each]):,.0f}" if each in of else "" for each in titles)] for name, of in found.items()
    ]
    print_table(["System", *titles], rows)


if __name__ == "__main__":
    main()
