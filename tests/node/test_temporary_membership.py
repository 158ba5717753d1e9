"""What a temporary learner reports while it asks to join."""

from unittest.mock import Mock

from raftlog.node.temporary_membership import KnownLeader, TemporaryMembership


def test_the_port_is_blamed_only_if_the_leader_fails_to_connect_again():
    membership = TemporaryMembership(Mock(node_id="x"), Mock(), Mock(), Mock(), Mock())
    membership._find_leader = Mock(return_value=KnownLeader("cluster", "a", "ws://a:8000"))
    membership._ask = Mock(return_value="Connection refused")
    assert membership._ask_to_join() == ""
    assert "Open that port" in membership._ask_to_join()
