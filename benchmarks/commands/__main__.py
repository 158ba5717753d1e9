"""Measure README's `buy` on three SQLite hosts, beside an earlier build. Requires Linux.

Both clusters stay up and take short turns in a shuffled order, because a machine's speed drifts. The result is the
median of the ratios within each round. A host's CPU time includes that of its command worker.

    python -m benchmarks.commands
    python -m benchmarks.commands --before ../before --loads 64 --rounds 9 --json
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import os
import random
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftlog.testing.processes import ProcessCluster, ending_with_caller

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parents[1]
BEFORE: Final = "622a33b5"  # every host ran each command
WARM_UP: Final = 0.4  # seconds before each turn
# A load -> the number of callers on the leader and on each follower.
LOADS: Final = {"1": (1, 0, 0), "1-follower": (0, 1, 0), "16": (6, 5, 5), "64": (22, 21, 21)}
# The scrubber would add noise, and a busy machine must not cause an election.
OPTIONS: Final = {"SCRUB_BYTES_PER_SECOND": 0, "ELECTION_TIMEOUT": 2.0, "PROPOSAL_TIMEOUT": 60.0}


class Turn(NamedTuple):
    """Calls per second, and milliseconds of CPU time for each call."""

    rate: float
    leader_cpu: float
    follower_cpu: float


class Build:
    """A cluster of one checkout, with a client process on each host."""

    def __init__(self, checkout: Path, directory: Path, stack: contextlib.ExitStack) -> None:
        python = (sys.executable, "-P", "-m")  # without the working directory, which has this checkout's package
        self._cluster = stack.enter_context(
            ProcessCluster(3, directory, settings_module="shop.settings", command=(*python, "django"), options=OPTIONS)
        )
        self._clients = {}
        for node in self._cluster:
            node.environment["PYTHONPATH"] = os.pathsep.join(map(str, (checkout, HERE)))
            node.start()
            command = ending_with_caller(*python, "shop.client")
            client = subprocess.Popen(
                command, env=node.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            self._clients[node.node_id] = stack.enter_context(client)
        self._calls = 0

    def fill(self) -> None:
        while not all(node.settings.socket_path.exists() for node in self._cluster):
            self._cluster.refuse_dead()
            time.sleep(0.1)
        self._ask("a", "fill")

    def _send(self, host: str, *request: Any) -> None:
        print(json.dumps(request), file=self._clients[host].stdin, flush=True)

    def _receive(self, host: str) -> Any:
        stdout = self._clients[host].stdout
        assert stdout is not None
        return json.loads(stdout.readline() or sys.exit(f"the client on {host} has failed"))

    def _ask(self, host: str, *request: Any) -> Any:
        self._send(host, *request)
        return self._receive(host)

    def measure(self, load: str, seconds: float) -> Turn:
        leader = self._ask("a", "leader")
        hosts = sorted(self._clients, key=lambda host: host != leader)
        callers = {host: count for host, count in zip(hosts, LOADS[load], strict=True) if count}
        begin = time.monotonic() + WARM_UP
        for host, count in callers.items():
            self._send(host, "call", count, begin, begin + seconds)
        before = self._cpu_at(begin, hosts)
        after = self._cpu_at(begin + seconds, hosts)
        totals, counted = zip(*map(self._receive, callers), strict=True)
        self._calls += sum(totals)
        on_leader, *on_followers = (
            1000 * (end - start) / sum(counted) for start, end in zip(before, after, strict=True)
        )
        return Turn(sum(counted) / seconds, on_leader, statistics.mean(on_followers))

    def _cpu_at(self, moment: float, hosts: list[str]) -> list[float]:
        time.sleep(max(moment - time.monotonic(), 0))
        return [cpu_time(self._cluster[host].pid or 0) for host in hosts]

    def check(self) -> None:
        """Exit unless each call has taken effect once, on every host."""
        for host in self._clients:
            if (found := self._ask(host, "totals")) != [self._calls, self._calls]:
                sys.exit(f"{self._calls} calls were acknowledged, but {host} has (orders, sold items) = {found}")


def cpu_time(pid: int) -> float:
    """Return the seconds that a process and its living descendants have run."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    clock_id = (~pid << 3) | 2  # what clock_getcpuclockid() returns
    return time.clock_gettime(clock_id) + sum(cpu_time(int(child)) for child in children)


def checkout_of(before: str, directory: Path) -> Path:
    """Return `before` if it is a directory, and otherwise extract the package of that commit."""
    if Path(before).is_dir():
        return Path(before).resolve()
    archive = subprocess.run(["git", "archive", before, "raftlog"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(directory, filter="data")
    return directory


def rounds_of(builds: dict[str, Build], load: str, rounds: int, seconds: float) -> Iterator[dict[str, Turn]]:
    for number in range(rounds):
        print(f"\r{load}: round {number + 1} of {rounds} ", end="", file=sys.stderr, flush=True)
        yield {name: builds[name].measure(load, seconds) for name in random.sample(sorted(builds), len(builds))}
    print(file=sys.stderr)


def summarize(rounds: list[dict[str, Turn]]) -> dict[str, dict[str, float]]:
    """Return each measure's median in both builds, and the median and the range of its ratio."""
    summary = {}
    for measure in Turn._fields:
        values = {name: [getattr(turns[name], measure) for turns in rounds] for name in ("before", "now")}
        ratios = [now / before for before, now in zip(values["before"], values["now"], strict=True)]
        medians = {name: statistics.median(each) for name, each in (values | {"ratio": ratios}).items()}
        summary[measure] = medians | {"lowest": min(ratios), "highest": max(ratios)}
    return summary


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--before", default=BEFORE, help=f"a commit, or the directory of a checkout (default: {BEFORE})"
    )
    parser.add_argument(
        "--loads", nargs="+", choices=LOADS, default=["1", "1-follower", "64"], help="numbers of callers"
    )
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each turn")
    parser.add_argument("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args(arguments)

    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-commands-")))
        checkouts = {"before": checkout_of(options.before, directory / "checkout"), "now": ROOT}
        builds = {name: Build(checkout, directory / name, stack) for name, checkout in checkouts.items()}
        for build in builds.values():
            build.fill()
        results = {
            load: summarize(list(rounds_of(builds, load, options.rounds, options.seconds))) for load in options.loads
        }
        for build in builds.values():
            build.check()

    if options.json:
        print(json.dumps(results))
        return
    titles = {"rate": "calls per second", "leader_cpu": "leader, CPU ms", "follower_cpu": "follower, CPU ms"}
    print(f"{'callers':<12}{'':<18}{'before':>8}{'now':>8}  ratio (range)")
    for load, summary in results.items():
        for measure, each in summary.items():
            ratio = f"{each['ratio']:.2f} ({each['lowest']:.2f} to {each['highest']:.2f})"
            print(f"{load:<12}{titles[measure]:<18}{each['before']:>8.2f}{each['now']:>8.2f}  {ratio}")


if __name__ == "__main__":
    main()
