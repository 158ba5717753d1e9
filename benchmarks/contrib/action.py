"""Repeats one action of a contrib app, or of another product, in an application process on a node's host."""

from __future__ import annotations

import dataclasses
import importlib
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from benchmarks.loops import Closed, LoadFailed, Measured, merged, run_jobs
from benchmarks.systems import Client
from benchmarks.systems.raftlog import DjangoClient, RaftlogTarget
from raftlog.testing.processes import ProcessCluster


class Other(NamedTuple):
    """How many things a second another product does. None if it was not measured, and `why` says why."""

    name: str
    rate: float | None
    why: str = ""


class Figure(NamedTuple):
    """The throughput of a contrib app, compared with the other products."""

    name: str
    unit: str
    ours: float
    others: Sequence[Other] = ()


@dataclasses.dataclass(frozen=True)
class ActionTarget(RaftlogTarget):
    """`action` is "module:function". Each client calls it once with `arguments`, and gets the function to repeat."""

    action: str
    arguments: dict[str, Any]

    def connect(self) -> Client:
        self.set_up()
        module, _, function = self.action.partition(":")
        return ActionClient(getattr(importlib.import_module(module), function)(**self.arguments))


class ActionClient(DjangoClient):
    """The action returns how many things it has done, such as writes or tasks. That number is always the same."""

    def __init__(self, act: Callable[[], int]) -> None:
        self._act = act
        self._done = 0

    def put(self, key: str, value: bytes) -> None:
        self._done = self._act()

    def report(self) -> Measured:
        return Measured(records=[self._done])


def rate(
    cluster: ProcessCluster,
    action: str,
    seconds: float,
    *,
    threads: int = 1,
    hosts: int = 1,
    arguments: dict[str, Any] | None = None,
) -> float:
    """How many things a second `threads` on each of `hosts` do together. Raises LoadFailed if an action fails.

    With one host, it is that of the leader.
    """
    first = cluster[cluster.wait_for_leader(60)]
    nodes = [first, *(node for node in cluster if node is not first)][:hosts]
    jobs = [Closed(ActionTarget(node.environment, action, arguments or {}), threads, seconds, 0) for node in nodes]
    measured = merged(run_jobs(jobs))
    if measured.errors:
        raise LoadFailed(f"{action}: {measured.trouble}")
    return measured.steady_rate(threads * hosts) * measured.records[0]
