"""Compare raftlog's log with etcd, and its ORM with rqlite, by writing 100-byte values to clusters of three.

Every system syncs a write to the disks of a majority. All systems stay up and take turns in a shuffled order, and the
table shows the medians. Append @COMMIT or @DIRECTORY to the name of one of raftlog's to use another build.
"""

import os
import shutil
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from benchmarks.loops import closed_loop, pipelined
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import cpu_seconds, family
from benchmarks.systems import etcd, raftlog, rqlite
from benchmarks.turns import checkout_of, ratio_of, shuffled

SYSTEMS: Final[dict[str, Any]] = {
    "raftlog": partial(raftlog.start, "log"),
    "etcd": etcd.start,
    "raftlog-orm": partial(raftlog.start, "database"),
    "rqlite": rqlite.start,
}


def missing(name: str) -> str:
    """Return what must be installed to measure a system, or an empty string."""
    if name == "etcd" and not shutil.which("etcd"):
        return "etcd"
    return "rqlited" if name == "rqlite" and not shutil.which("rqlited") else ""


class Running(NamedTuple):
    target: Any
    pids: set[int]  # of its servers


def start(name: str, stack: ExitStack) -> Running:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-logs-")))
    system, _, build = name.partition("@")
    options = {"checkout": checkout_of(build, directory / "checkout")} if build else {}
    earlier = set(family(os.getpid()))
    target = stack.enter_context(SYSTEMS[system](directory, **options))
    return Running(target, set(family(os.getpid())) - earlier)


def measure(running: Running, clients: list[int], seconds: float) -> Iterator[tuple[str, float]]:
    """Yield the title and the figure of each column."""
    for count in clients:
        before = sum(map(cpu_seconds, running.pids))
        measured = closed_loop(running.target, count, seconds)
        yield f"Writes/s, {count} client{'s' * (count > 1)}", measured.per_second
    used = sum(map(cpu_seconds, running.pids)) - before
    yield f"CPU µs of the servers per write, {count} clients", 1e6 * used / measured.count
    if hasattr(running.target, "pipeline") and max(clients) > 1:
        yield "Writes/s, pipelined", pipelined(running.target, seconds).per_second


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--systems", type=comma_separated(str), default=",".join(SYSTEMS), help="default: %(default)s")
    parser.add_argument("--clients", type=comma_separated(int), default="1,64", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of one measurement (default: 1.5)")
    parser.add_argument("--repeats", type=int, default=5, help="the number of rounds (default: 5)")
    options = parser.parse_args()
    if unknown := {name.partition("@")[0] for name in options.systems} - SYSTEMS.keys():
        parser.error(f"there is no system named {min(unknown)}; choose from {', '.join(SYSTEMS)}")
    print(describe_machine())
    for name in filter(missing, options.systems):
        tell(f"{name} is skipped. To measure it, install {missing(name)}")
    with ExitStack() as stack:
        systems = {name: start(name, stack) for name in options.systems if not missing(name)}
        found: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in systems}
        for number in range(options.repeats):
            tell(f"round {number + 1} of {options.repeats}")
            for name in shuffled(systems):
                for title, figure in measure(systems[name], options.clients, options.seconds):
                    found[name][title].append(figure)
    titles = list(dict.fromkeys(title for figures in found.values() for title in figures))
    rows = [
        [name, *(f"{median(of[each]):,.0f}" if each in of else "" for each in titles)] for name, of in found.items()
    ]
    print_table(["System", *titles], rows)
    (first_name, first), *others = found.items()
    rows = [
        [name, *(str(ratio_of(first[each], of[each])) if each in of and each in first else "" for each in titles)]
        for name, of in others
    ]
    print_table([f"Ratio of {first_name} to", *titles], rows)


if __name__ == "__main__":
    main()
