"""Clusters of node processes for the benchmarks."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal

from benchmarks.usage import cpu_seconds
from raftlog.testing.processes import ProcessCluster

SETTINGS = "benchmarks.site.settings"
TIMEOUT = 60.0  # seconds

# These limits make a node compact its log every few seconds, so that a short run shows it.
COMPACTS_OFTEN = {
    "SEGMENT_BYTES": 1 << 20,
    "COMPACT_LOG_BYTES": 4 << 20,
    "KEEP_LOG_BYTES": 1 << 20,
    "KEEP_LOG_ENTRIES": 1000,
}


@contextmanager
def started(
    directory: Path,
    count: int = 3,
    machine: Literal["log", "database"] = "log",
    *,
    settings_module: str = SETTINGS,
    command: Sequence[str] = (sys.executable, "-m", "django"),
    environment: dict[str, str] | None = None,
    environments: dict[str, dict[str, str]] | None = None,
    node_options: dict[str, dict[str, Any]] | None = None,
    **options: Any,
) -> Iterator[ProcessCluster]:
    """Run `count` nodes with fsync on inside the block. They have a leader, and tables if they have a database.

    Args:
        machine: with "log" the nodes apply nothing, with "database" they write rows.
        command: runs a management command.
        environment: further variables of all nodes.
        environments: node id -> further variables of that node.
        node_options: node id -> keys of RAFTLOG for that node.
        options: further keys of RAFTLOG for all nodes.
    """
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    shared = {"CLUSTER": "bench", "STATE_MACHINE": machine, "PROPOSAL_TIMEOUT": 20, **options}
    with ProcessCluster(
        count,
        directory,
        settings_module=settings_module,
        command=command,
        options=shared,
        environment=environment,
        node_options=node_options,
    ) as cluster:
        for node_id, variables in (environments or {}).items():
            cluster[node_id].environment |= variables
        cluster.start()
        leader = cluster.wait_for_leader(TIMEOUT)
        if machine == "database":
            cluster[leader].manage("migrate", "--run-syncdb", "--verbosity=0")
            cluster.wait_all_applied(TIMEOUT)
        yield cluster


def node_cpu(cluster: ProcessCluster) -> dict[str, float]:
    """Node id -> seconds of CPU time that its process has used so far."""
    return {node.node_id: cpu_seconds(node.pid) for node in cluster if node.pid}
