"""The worker of a node that runs inside an application's process, in development and in tests. It has no time limit."""

import decimal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connections

from raftlog.apply.port import GroupPort
from raftlog.client.propose import proposing_directly
from raftlog.commands.function import CommandFunction
from raftlog.commands.running.group import run_group
from raftlog.node.worker.interface import Worker
from raftlog.node.worker.progress import Progress, RunningCall
from raftlog.raft.coordinator.messages import ClaimAnswer, ClaimStatus, WriteLockClaim
from raftlog.raft.server.commands.calls import Call, CallBatch, Report
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock


class InProcessWorker(Worker):
    """Runs each batch in the dispatcher's thread."""

    def __init__(self, alias: str, server: RaftServer) -> None:
        self.progress = Progress()
        self._alias = alias
        self._server = server
        self._decimal_context = decimal.getcontext().copy()  # a new thread would have the default one

    @contextmanager
    def started(self) -> Iterator[None]:
        decimal.setcontext(self._decimal_context)
        proposer: Any = _OwnServer(self._server)
        with proposing_directly(proposer):
            try:
                yield
            finally:
                connections.close_all()

    def run(self, batch: CallBatch, may_extend: Callable[[], bool]) -> Report:
        return run_group(self._alias, batch, self._watch, may_extend=may_extend)

    @contextmanager
    def _watch(self, call: Call, command: CommandFunction, port: GroupPort) -> Iterator[None]:
        self.progress.running = RunningCall(call.key, clock.monotonic(), command.time_limit)
        try:
            yield
        finally:
            self.progress.running = None


class _OwnServer:
    """The node as a Proposer for one of its own threads, which must not wait for it to restart."""

    def __init__(self, server: RaftServer) -> None:
        self._server = server

    def __getattr__(self, name: str) -> Any:
        return getattr(self._server, name)

    @property
    def of_this_thread(self) -> _OwnServer:
        """The proposer of the calling thread's host, which is always this object.

        The wrapped server would return itself instead, and its callers would then bypass claim_write_lock() below.
        """
        return self

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        answer = self._server.claim_write_lock(claim)
        if answer.status is ClaimStatus.STOPPING:
            return ClaimAnswer(ClaimStatus.UNAVAILABLE, reason="the node is stopping")
        return answer
