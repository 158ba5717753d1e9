"""Clusters of node processes for the benchmarks."""

import json
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal
from urllib.request import urlopen

from benchmarks.processes import cpu_seconds
from raftlog.exceptions import RaftlogError
from raftlog.operations.status.probe_paths import READYZ
from raftlog.testing.processes import NodeProcess, ProcessCluster

SETTINGS = "benchmarks.site.settings"
LOG_ONLY_SETTINGS = "benchmarks.log_only.settings"
TIMEOUT = 60.0  # seconds


@contextmanager
def started(
    directory: Path, count: int = 3, machine: Literal["log", "database"] = "log", checkout: Path | None = None
) -> Iterator[ProcessCluster]:
    """Run `count` nodes with fsync on, and wait for a leader. With the machine "log", the nodes apply nothing."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    options = {"CLUSTER": "bench", "PROPOSAL_TIMEOUT": 20}
    settings = SETTINGS if machine == "database" else LOG_ONLY_SETTINGS
    command = (sys.executable, "-P", "-m", "django")  # without the working directory, which has this build's package
    with ProcessCluster(count, directory, settings_module=settings, command=command, options=options) as cluster:
        for node in cluster if checkout else ():
            node.environment["PYTHONPATH"] = f"{checkout}{os.pathsep}{node.environment['PYTHONPATH']}"
        cluster.start()
        leader = leader_of(cluster) if checkout else cluster.wait_for_leader(TIMEOUT)
        if machine == "database":
            cluster[leader].manage("migrate", "--run-syncdb", "--verbosity=0")
            if not checkout:
                cluster.wait_all_applied(TIMEOUT)
        yield cluster


def leader_of(cluster: ProcessCluster) -> str:
    """Wait for a leader. This asks through the cluster's own build, whose messages may differ from this one's."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(RaftlogError):  # the command fails while there is no leader
            return str(json.loads(cluster["a"].manage("raft", "status", "--json"))["leader_id"])
    raise TimeoutError(f"the cluster has no leader after {TIMEOUT:g} s")


def node_cpu(cluster: ProcessCluster) -> dict[str, float]:
    """Map each node to the seconds of CPU time that its process has used so far."""
    return {node.node_id: cpu_seconds(node.pid) for node in cluster if node.pid}


def is_ready(node: NodeProcess) -> bool:
    """Return whether the node passes its readiness probe, asking as a load balancer does."""
    try:
        with urlopen(node.http_address + READYZ, timeout=TIMEOUT):
            return True
    except OSError:  # also the status 503
        return False
