"""The log of a simulated host: the real NodeLog, with the timeout and the write locks of the running process."""

from contextlib import nullcontext
from typing import Any

from raftlog.client.node_log import NodeLog
from raftlog.raft.server.lease_page import ReadLease
from tests.simulation.sql.process import Process, current


class HostLog(NodeLog):
    """Django finds a log by the alias of its database, which all processes of a simulated host share."""

    timeout: Any = property(lambda self: current().timeout)
    _write_locks: Any = property(lambda self: current().write_locks)

    def __init__(self) -> None:
        self._allocating: Any = nullcontext()

    def read_lease(self) -> ReadLease | None:
        return None if Process.running is None else super().read_lease()

    def confirm_reads(self, max_age: float) -> None:
        if Process.running is not None:  # the node reads locally
            super().confirm_reads(max_age)
