"""A thread that asks the other members for the address of a member that this node cannot reach.

A member that has moved announces its address when it connects. If B and C move at the same time, both connect to A, but
neither knows where the other is. With C as the leader, B would never get another entry.
"""

from typing import Final

from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import PEER_TIMEOUT
from raftlog.operations.membership.peer_addresses import PeerAddresses
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    NodeRequest,
    SendToPeer,
)
from raftlog.raft.server.threads import OnDeath, SetStatus

INTERVAL: Final = 3.0  # seconds between lookups, while a member is unreachable


class GetPeerAddresses(NodeRequest[dict[str, str]], frozen=True, tag="peer_addresses"):
    """Asks for the address of each peer to which the node is connected."""


class AddressLookup(Component):
    """Adds the addresses that other members report to the hints in `addresses`, which the peer threads then try."""

    def __init__(self, node_id: str, addresses: PeerAddresses, send: SendToPeer, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self._addresses = addresses
        self._send = send
        self.add_thread("address-lookup", self._main)

    @GetPeerAddresses.handler
    def _answer(self, request: GetPeerAddresses) -> dict[str, str]:
        return self._addresses.connected()

    def _main(self, set_status: SetStatus) -> None:
        while True:
            set_status("waiting for a member to be unreachable")
            if not self.wait_for_work(INTERVAL):
                return
            set_status("asking the peers for addresses")
            self.look_up()

    def look_up(self) -> None:
        """Ask the connected peers in turn, until there is an address for each unreachable member."""
        unreachable = self._addresses.unreachable()
        for peer in self._addresses.connected():
            if not unreachable or self.stopping.is_set():
                return
            try:
                reported = self._send(peer, GetPeerAddresses(), PEER_TIMEOUT)
            except RaftlogError, OSError:
                continue
            for member in unreachable & reported.keys():
                self._addresses.add_reported(member, reported[member])
                unreachable.remove(member)
