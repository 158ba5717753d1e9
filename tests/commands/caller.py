"""A client that decides which calls reach the worker of a OneNode together."""

import queue
import uuid

from raftlog.raft.consensus.entries import KEY
from raftlog.raft.server.ports import APPLIED
from tests.apply.log import LogWriter, value_or_failure


class Caller(LogWriter):
    """Has a session of its own."""

    def __init__(self, node) -> None:
        super().__init__(uuid.uuid4().bytes)
        self._node = node
        self.outcomes(*self.open().payloads)

    def outcomes(self, *payloads: bytes) -> list:
        """Propose the payloads at once, and return their outcomes in the same order, after all hooks have run."""
        answers: queue.Queue = queue.Queue()
        self._node.propose(list(payloads), 60, answers.put)
        found = {outcome.key: outcome for _ in payloads for outcome in answers.get(timeout=60)}
        self._node.settle()
        return [found[payload[KEY]] for payload in payloads]

    def together(self, *payloads: bytes) -> list:
        """Like outcomes(), but return each call's value, or the name of its exception's class."""
        ends = [(outcome.status, value_or_failure(outcome)) for outcome in self.outcomes(*payloads)]
        return [end if status == APPLIED else end[1].rpartition(".")[2] for status, end in ends]
