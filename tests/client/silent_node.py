"""A node that can leave a proposal unanswered."""

import pytest

from raftlog.client import propose
from raftlog.client import session as client_session
from raftlog.commands.values import codec
from raftlog.raft.consensus.entries import KEY, OPEN_SESSION
from raftlog.raft.server.ports import APPLIED, Outcome, Proposer


class SilentNode(Proposer):
    """A node that opens sessions. It answers other proposals only when the test says so."""

    def __init__(self):
        self.asked = []

    def propose(self, payloads, timeout, done):
        if payloads[0][0] == OPEN_SESSION:
            done([Outcome(key=payloads[0][KEY], status=APPLIED, index=1, result=codec.encode(None))])
        else:
            self.asked.append((payloads[0], done))

    def is_being_applied(self, key, timeout):
        return False

    def answer(self, position, status, result):
        payload, done = self.asked[position]
        done([Outcome(key=payload[KEY], status=status, index=9, result=result)])


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(client_session, "ANSWER_GRACE", 0.0)
    monkeypatch.setattr(propose, "ANSWER_GRACE", 0.0)
    before = propose._process.factory
    node = SilentNode()
    propose.set_proposer_factory(lambda: node)
    yield node
    propose.set_proposer_factory(before)
