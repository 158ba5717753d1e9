"""A client that decides which calls reach the worker of a OneNode together."""

import queue
import uuid

from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.raft.consensus.entries import HEADER_BYTES, KEY, WRITE_SET_KINDS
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


def group_sizes(node):
    """Return the number of calls in each entry of the worker."""
    bodies = [entry[HEADER_BYTES:] for entry in node.worker.entries if entry[0] in WRITE_SET_KINDS]
    return [len(write_set.group.calls) for write_set in map(decode_write_set, bodies) if write_set.group]
