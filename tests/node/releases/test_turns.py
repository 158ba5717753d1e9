"""One voter restarts at a time, in the order that moves the leadership once (rule: following a release)."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.node.releases.turns import Postponed, Stage, Turns
from raftlog.raft.server.node_request import answer_locally, handlers_of


class Voters(dict):
    """Three voters that all have a release pending, of which a leads."""

    def __init__(self):
        self.away, self.not_ready, self.before_answer = set(), {}, lambda: None
        configuration = SimpleNamespace(all_voters=set("abc"), servers=dict.fromkeys("abc"))
        for name in "abc":
            raft = SimpleNamespace(node_id=name, leader_id="a", configuration=configuration)
            service = SimpleNamespace(state=SimpleNamespace(raft=raft))
            self[name] = Turns(service, self.send, lambda name=name: self.not_ready.get(name, ""))
            self[name].stage = Stage.PENDING

    def send(self, peer, request, timeout):
        self.before_answer()
        if peer in self.away:
            raise NodeUnavailable
        return answer_locally(handlers_of(self[peer]), request)


@pytest.fixture
def voters():
    return Voters()


def test_the_turn_is_exclusive(voters):
    with voters["b"].taken(), pytest.raises(Postponed, match="the voter b to restart"), voters["c"].taken():
        pass
    with voters["c"].taken():
        pass


def test_of_two_voters_that_ask_at_the_same_moment_at_most_one_gets_the_turn(voters):
    voters.before_answer = threading.Barrier(4).wait
    both_have_asked = threading.Barrier(2)

    def gets_turn(name):
        try:
            with voters[name].taken():
                both_have_asked.wait()
                return True
        except Postponed:
            both_have_asked.wait()
            return False

    with ThreadPoolExecutor() as pool:
        assert sum(pool.map(gets_turn, "bc")) <= 1


def test_nobody_gets_the_turn_while_a_voter_is_away_or_not_ready(voters):
    voters.away.add("c")
    with pytest.raises(Postponed, match="c, which does not answer"), voters["b"].taken():
        pass
    voters.away.clear()
    voters.not_ready["c"] = "drained"
    with pytest.raises(Postponed, match=r"c, which is not ready \(drained\)"), voters["b"].taken():
        pass
    assert not voters["b"].wants_turn


def test_the_leader_goes_second_and_hands_over_to_the_voter_that_has_started_last(voters):
    with pytest.raises(Postponed, match="b or c to restart first"):
        voters["a"].check_order()
    assert voters["c"].check_order() == []
    voters["c"].stage = Stage.CURRENT
    with pytest.raises(Postponed, match="a to hand over"):
        voters["b"].check_order()
    assert voters["a"].check_order() == ["c"]
    voters["b"].stage = Stage.CURRENT
    voters["b"]._started_at -= 100
    assert voters["a"].check_order() == ["c", "b"]


def test_the_leader_does_not_wait_for_voters_that_cannot_follow(voters):
    voters["b"].stage = voters["c"].stage = Stage.STALE
    assert voters["a"].check_order() == []
