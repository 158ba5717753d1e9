"""A node learns from its peers where a member is that it cannot reach."""

from types import SimpleNamespace
from unittest.mock import Mock

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.node.address_lookup import AddressLookup, GetPeerAddresses
from raftlog.operations.membership.peer_addresses import PeerAddresses
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.server.node_request import answer_locally
from raftlog.raft.transport.handshake import PEER, RemoteHello

CONFIGURATION = Configuration("c" * 32, {name: Server(f"{name}:log", name) for name in "abcd"}, tuple("abcd"))


def connected_to(peers):
    """Return the addresses of node a, which has connected to these peers."""
    settings = SimpleNamespace(node_id="a", address="a:log", members={})
    addresses = PeerAddresses(settings, lambda: CONFIGURATION, Mock(), Mock())
    for peer in peers:
        hello = RemoteHello(peer, PEER, 1, "c" * 32, incarnation=peer, run="first", found_at=f"{peer}:log")
        addresses.answers(hello)
        addresses.found(hello)
    return addresses


def test_an_unreachable_member_is_also_tried_where_a_peer_has_found_it():
    addresses = connected_to("bc")
    assert {addresses.next("d") for _ in range(2)} == {"d:log"}
    ask = Mock(side_effect=[NodeUnavailable("b"), {"b": "b:other", "d": "d:new"}])
    AddressLookup("a", addresses, ask, Mock()).look_up()
    assert {addresses.next("d") for _ in range(2)} == {"d:log", "d:new"}
    assert {addresses.next("b") for _ in range(2)} == {"b:log"}


def test_no_peer_is_asked_while_all_members_are_connected():
    ask = Mock()
    AddressLookup("a", connected_to("bcd"), ask, Mock()).look_up()
    ask.assert_not_called()


def test_a_node_reports_only_the_peers_to_which_it_is_still_connected():
    addresses = connected_to("bc")
    addresses.lost("c")
    assert answer_locally(AddressLookup("a", addresses, Mock(), Mock()).handlers(), GetPeerAddresses()) == {
        "b": "b:log"
    }
