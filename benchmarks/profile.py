"""Shows where the time of a write goes: stage by stage, and thread by thread.

The stages are the node's own metrics (raftlog_stage_seconds). The CPU time of the threads comes from the kernel.
"""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from benchmarks.loops import closed_loop
from benchmarks.nodes import TIMEOUT, node_cpu, started
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.systems import Target
from benchmarks.systems.raftlog import TARGETS
from benchmarks.threads import Used, by_name, of_process, since, whole
from raftlog.operations.status.requests import GetMetrics, ListThreads
from raftlog.testing.processes import NodeProcess, ProcessCluster

FLAME_CLIENTS = 16
SAMPLES_A_SECOND = 200
SHOWN_SHARE = 0.01  # threads below this share of their process's CPU time are not shown
ENDED = "threads of connections that have ended"

Row = list[str]


class Shown(NamedTuple):
    columns: Row
    rows: list[Row]


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of one measurement (default: 3)")
    parser.add_argument("--clients", type=comma_separated(int), default="1,16,64", help="default: %(default)s")
    parser.add_argument("--orm", action="store_true", help="write rows through the ORM, instead of bare entries")
    parser.add_argument("--flame", type=Path, metavar="DIR", help="write flame graphs into this directory")
    options = parser.parse_args()
    machine = "database" if options.orm else "log"
    print(describe_machine())
    with tempfile.TemporaryDirectory(prefix="raftlog-profile-") as path, started(Path(path), 3, machine) as cluster:
        leader = cluster[cluster.wait_for_leader(TIMEOUT)]
        target = TARGETS[machine](leader.environment)
        for clients in options.clients:
            for shown in measure(cluster, leader, target, clients, options.seconds):
                print_table(*shown)
        if options.flame:
            flame(cluster, leader, target, options.flame, max(options.seconds, 5.0))


def measure(
    cluster: ProcessCluster, leader: NodeProcess, target: Target, clients: int, seconds: float
) -> Iterator[Shown]:
    """Yield a table of the time of each stage of a put, and then one of each thread's CPU time for one put."""
    before: dict[str, Any] = {}

    def on_ready() -> None:
        cluster.wait_all_applied(TIMEOUT)
        before["stages"], before["cpu"] = stages(leader), node_cpu(cluster)
        before["threads"] = {node.node_id: of_process(node.pid or 0) for node in cluster}

    measured = closed_loop(target, clients, seconds, on_ready)
    after = stages(leader)
    rows = []
    for stage, (count, total) in after.items():
        count_before, total_before = before["stages"].get(stage, (0.0, 0.0))
        if count > count_before:
            rows.append([stage, f"{1000 * (total - total_before) / (count - count_before):.3f}"])
    rows.append(["the client's whole wait, median", f"{measured.ms(0.5):.3f}"])
    yield Shown([f"Stage, clients: {clients}", "ms, mean"], rows)

    rows = []
    count = measured.count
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
    rows.append(used_row("application", Used(measured.cpu), count))
    columns = [f"Thread, clients: {clients}", "CPU, µs a put", "waited for a core, µs", "context switches"]
    yield Shown(columns, rows)


def stages(node: NodeProcess) -> dict[str, tuple[float, float]]:
    """Return, for each stage, how often the node has measured it so far and the sum of its seconds."""
    found: dict[str, dict[str, float]] = {}
    for family in text_string_to_metric_families(node.client().send(GetMetrics())):
        if family.name == "raftlog_stage_seconds":
            for sample in family.samples:
                found.setdefault(sample.labels["stage"], {})[sample.name.rpartition("_")[2]] = sample.value
    return {stage: (values["count"], values["sum"]) for stage, values in found.items()}


def thread_names(node: NodeProcess) -> dict[int, str]:
    return {each.native_id: each.name for each in node.client().send(ListThreads()) if each.native_id}


def used_row(name: str, used: Used, count: int) -> Row:
    return [name, f"{1e6 * used.cpu / count:.0f}", f"{1e6 * used.waited / count:.0f}", f"{used.switches / count:.2f}"]


def flame(cluster: ProcessCluster, leader: NodeProcess, target: Target, directory: Path, seconds: float) -> None:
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
    closed_loop(target, FLAME_CLIENTS, seconds + 2)
    for path, recorder in recorders.items():
        _, errors = recorder.communicate()
        tell(f"{path}" if recorder.returncode == 0 else f"{path} was not written: {errors.decode().strip()}")


if __name__ == "__main__":
    main()
