"""The log as a node's own threads use it, through its server and in a client session of their own."""

from collections.abc import Callable
from typing import Any

from raftlog.apply.transactions.results import ApplyResult
from raftlog.client.node_log import NodeLog, apply_result_of
from raftlog.client.primary_rounds import PrimaryRounds
from raftlog.client.read_rounds import ReadRounds
from raftlog.client.session import ClientSession
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import TransactionNotProposed
from raftlog.raft.server.ports import REFUSED


class ServerLog(NodeLog):
    """A NodeLog with a client session of its own, for the node's threads.

    With one voter, this process's own session queues all calls while the node stops, so the node cannot use it.
    """

    def __init__(self, server: Any, timeout: float) -> None:
        super().__init__()
        self.timeout = timeout
        self._session = ClientSession(server)
        self._rounds = ReadRounds(server)
        self._primary_rounds = PrimaryRounds(server)

    def read_index(self) -> int:
        return self._rounds.wait(self.timeout).up_to

    def confirm_primary(self) -> int:
        return self._primary_rounds.wait(self.timeout).epoch

    def read_lease(self) -> None:
        """Return no lease, because the node's own threads do not rely on a clock."""

    def confirm_reads(self, max_age: float) -> None:
        self._rounds.confirm(max_age, self.timeout)

    def confirm_reads_or_forward(self, can_forward: Callable[[int], bool]) -> bool:
        self.confirm_reads(0.0)
        return True

    def wake_node(self) -> None:
        """Do nothing, because the caller is a thread of the running node."""

    def _propose(self, kind: int, body: bytes, write_lock: object = None) -> ApplyResult:
        session = self._session
        try:
            session.open(self.timeout)
            pending = session.submit(body, self.timeout, kind)
        except NotInLog as error:
            raise TransactionNotProposed(f"nothing was done: {error}") from error
        outcome = session.wait(pending, pending.sequence, self.timeout, waits_for_progress=True) or session.give_up(
            pending
        )
        if outcome.status == REFUSED:  # the session has expired
            self._session = ClientSession(session.proposer)
        return apply_result_of(outcome)
