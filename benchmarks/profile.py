"""Shows where the time of a write goes: stage by stage, and thread by thread.

    python -m benchmarks.profile [--seconds N] [--clients N,…] [--orm] [--flame DIR] [--json]

The stages are the node's own metrics (raftlog_stage_seconds). The CPU time of the threads comes from the kernel.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families
from rich.console import Console
from rich.table import Table

from benchmarks.loops import closed_loop
from benchmarks.machine import describe
from benchmarks.nodes import SETTINGS, TIMEOUT, node_cpu, started
from benchmarks.report import describe_machine, figure
from benchmarks.systems.raftlog import LOG
from benchmarks.threads import Used, by_name, of_process, since, whole
from benchmarks.transactions import Plan, both_sides
from raftlog.testing.processes import NodeProcess, ProcessCluster

FLAME_CLIENTS = 16
SAMPLES_A_SECOND = 200
SHOWN_SHARE = 0.01  # threads below this share of their process's CPU time are not shown
ENDED = "threads of connections that have ended"

Row = list[str]


class Shown(NamedTuple):
    title: str
    columns: Row
    rows: list[Row]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of one measurement (default: 3)")
    parser.add_argument("--clients", default="1,16,64", help="comma-separated client counts (default: 1,16,64)")
    parser.add_argument("--orm", action="store_true", help="follow create() too")
    parser.add_argument("--flame", type=Path, metavar="DIR", help="write flame graphs into this directory")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    options = parser.parse_args()
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    with tempfile.TemporaryDirectory(prefix="raftlog-profile-") as name:
        machine = describe_machine(describe(Path(name)))
        shown = list(of_puts(Path(name) / "log", options))
        if options.orm:
            shown += of_transactions(Path(name) / "orm", options.seconds)
    if options.json:
        print(json.dumps({"machine": machine, "tables": [table._asdict() for table in shown]}))
        return
    console = Console()
    for each in shown:
        table = Table(title=each.title, title_justify="left", box=None, pad_edge=False)
        for column in each.columns:
            table.add_column(column, justify="right" if table.columns else "left")
        for row in each.rows:
            table.add_row(*row)
        console.print(table, "")
    console.print(machine, highlight=False)


def of_puts(directory: Path, options: argparse.Namespace) -> Iterator[Shown]:
    """Entries that no database applies, from clients beside the leader."""
    with started(directory) as cluster:
        leader = cluster[cluster.wait_for_leader(TIMEOUT)]
        for clients in map(int, options.clients.split(",")):
            tell(f"{clients} clients")
            yield from measure(cluster, leader, clients, options.seconds)
        if options.flame:
            flame(cluster, leader, options.flame, max(options.seconds, 5.0))


def measure(cluster: ProcessCluster, leader: NodeProcess, clients: int, seconds: float) -> Iterator[Shown]:
    """The stages of a put, then the CPU time of each thread for one put."""
    before: dict[str, Any] = {}

    def on_ready() -> None:
        cluster.wait_all_applied(TIMEOUT)
        before["stages"], before["cpu"] = stages(leader), node_cpu(cluster)
        before["threads"] = {node.node_id: of_process(node.pid or 0) for node in cluster}

    measured = closed_loop(LOG.target(leader), clients, seconds, on_ready=on_ready)
    after = stages(leader)
    rows = []
    for stage, (count, total) in after.items():
        count_before, total_before = before["stages"].get(stage, (0.0, 0.0))
        if count > count_before:
            rows.append([stage, f"{1000 * (total - total_before) / (count - count_before):.3f}"])
    rows.append(["the client's whole wait, median", f"{measured.ms(0.5):.3f}"])
    yield Shown(f"Stages of a put, clients: {clients}", ["stage", "ms, mean"], rows)

    rows = []
    count = measured.latencies.count
    cpu = node_cpu(cluster)
    for node in cluster:
        used = by_name(since(before["threads"][node.node_id], of_process(node.pid or 0)), thread_names(node))
        in_all = cpu[node.node_id] - before["cpu"][node.node_id]
        used[ENDED] = Used(cpu=max(0.0, in_all - whole(used.values()).cpu))
        role = "leader" if node is leader else "follower"
        rows += [
            used_row(f"{role} {node.node_id}: {thread}", each, count)
            for thread, each in used.items()
            if each.cpu >= SHOWN_SHARE * in_all
        ]
    rows.append(used_row("application", Used(sum(measured.cpu)), count))
    columns = ["thread", "CPU, µs a put", "waited for a core, µs", "context switches"]
    yield Shown(f"CPU time of a put, clients: {clients}", columns, rows)


def stages(node: NodeProcess) -> dict[str, tuple[float, float]]:
    """Stage -> how often the node has measured it so far, and the sum of its seconds."""
    found: dict[str, dict[str, float]] = {}
    for family in text_string_to_metric_families(node.client().request("metrics")):
        if family.name == "raftlog_stage_seconds":
            for sample in family.samples:
                found.setdefault(sample.labels["stage"], {})[sample.name.rpartition("_")[2]] = sample.value
    return {stage: (values["count"], values["sum"]) for stage, values in found.items()}


def thread_names(node: NodeProcess) -> dict[int, str]:
    return {each["native_id"]: each["name"] for each in node.client().request("threads") if each["native_id"]}


def used_row(name: str, used: Used, count: int) -> Row:
    return [name, f"{1e6 * used.cpu / count:.0f}", f"{1e6 * used.waited / count:.0f}", f"{used.switches / count:.2f}"]


def of_transactions(directory: Path, seconds: float) -> Iterator[Shown]:
    """The stages of a `create()` of one writer, and the CPU time of 1 and of 16 writers."""
    with both_sides(directory) as sides:
        tell("create()")
        found = sides.stages(sides.run(Plan("create()", "create", 1), seconds, is_traced=True))
        rows = [[stage, f"{ms:.3f}"] for stage, ms in found.items()]
        yield Shown("Stages of a create(), writers: 1", ["stage", "ms, mean"], rows)
        rows = []
        for writers in (1, 16):
            window = sides.run(Plan("create()", "create", writers), seconds)
            followers = [window.node_cpu[node.node_id] for node in sides.followers]
            used = [sum(window.measured.cpu), window.node_cpu[sides.leader.node_id], sum(followers) / len(followers)]
            cells = [f"{1000 * cpu / window.measured.latencies.count:.2f}" for cpu in used]
            rows.append([str(writers), *cells, figure(window.measured.per_second)])
        columns = ["writers", "application", "leader", "each follower", "per second"]
        yield Shown("CPU time of a create(), ms", columns, rows)


def flame(cluster: ProcessCluster, leader: NodeProcess, directory: Path, seconds: float) -> None:
    """Let py-spy record the leader and one follower, while clients write."""
    program = shutil.which("py-spy")
    if program is None:
        tell("no flame graphs: py-spy is not installed (pip install py-spy)")
        return
    directory.mkdir(parents=True, exist_ok=True)
    follower = next(node for node in cluster if node is not leader)
    recorders = {}
    for name, node in (("leader", leader), ("follower", follower)):
        path = directory / f"{name}.svg"
        command = [program, "record", "--threads", "-r", str(SAMPLES_A_SECOND), "-d", str(round(seconds))]
        recorders[path] = subprocess.Popen(
            [*command, "-o", str(path), "-p", str(node.pid)], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
        )
    closed_loop(LOG.target(leader), FLAME_CLIENTS, seconds + 2)
    for path, recorder in recorders.items():
        _, errors = recorder.communicate()
        tell(f"{path}" if recorder.returncode == 0 else f"{path} was not written: {errors.decode().strip()}")


def tell(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
