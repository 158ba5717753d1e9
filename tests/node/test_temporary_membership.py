"""What a temporary learner reports while it asks to join."""

from unittest.mock import Mock

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.node import temporary_membership
from raftlog.node.temporary_membership import REPLACED_AFTER, KnownLeader, TemporaryMembership


@pytest.mark.parametrize(
    ("rounds", "gives_up"),
    [
        pytest.param([{"a": "new", "b": "new"}], True, id="a majority"),
        pytest.param([{"a": "new"}, {"a": "new"}], True, id="one member for long"),
        pytest.param([{"a": "new"}, {"a": "new", "b": "own"}, {"a": "new"}], False, id="two elections"),
        pytest.param([{"a": "drill-1"}, {"a": "drill-1"}], False, id="a drill"),
        pytest.param([{}, {}], False, id="an outage"),
    ],
)
def test_a_learner_gives_up_only_if_its_cluster_was_replaced(monkeypatch, rounds, gives_up):
    settings = Mock(node_id="x", members={name: name for name in "abc"})
    service, storage = Mock(**{"state.raft.configuration.servers": {}}), Mock(**{"metadata.cluster_id": "own"})
    membership = TemporaryMembership(settings, service, storage, Mock(), Mock())

    def is_refused(number, clusters):
        def send(address, request):
            if address not in clusters:
                raise ConnectionRefusedError
            return KnownLeader(clusters[address], address, address)

        membership._send = send
        monkeypatch.setattr(temporary_membership, "clock", Mock(monotonic=lambda: number * REPLACED_AFTER))
        try:
            membership._find_leader()
        except RaftlogError as error:
            return isinstance(error, ConfigurationChangeRefused)
        return False

    *earlier, last = (is_refused(number, clusters) for number, clusters in enumerate(rounds))
    assert (any(earlier), last) == (False, gives_up)


def test_the_port_is_blamed_only_if_the_leader_fails_to_connect_again():
    membership = TemporaryMembership(Mock(node_id="x"), Mock(), Mock(), Mock(), Mock())
    membership._find_leader = Mock(return_value=KnownLeader("cluster", "a", "ws://a:8000"))
    membership._send = Mock(return_value="Connection refused")
    assert membership._ask_to_join() == ""
    assert "Open that port" in membership._ask_to_join()
