"""Tests of whole nodes use a network in one process. It behaves like a real one."""

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftlog.exceptions.transport import FrameRefused, TransportError
from raftlog.raft.server.ports import PeerMessage
from raftlog.testing.cluster.network import MemoryNetwork
from tests.raft.transport.conftest import Answers, read, vote
from tests.waiting import wait_until


class Service:
    """Sends each message back, with sender and recipient exchanged."""

    def __init__(self) -> None:
        self.received: list[PeerMessage] = []
        self.events: list[str] = []

    def serve(self, peer: str, messages: Any, arrived_at: float, reply: Callable[[PeerMessage], None]) -> bool:
        for message in messages:
            self.received.append(message)
            reply(vote(message.term, sender=message.recipient, recipient=message.sender))
        return True

    def arrived(self, message: PeerMessage) -> None:
        pass

    def start_thread(self, name: str, main: Any, wake: Any) -> None:
        threading.Thread(target=main, args=(lambda doing: None,), name=name, daemon=True).start()

    def peer_connected(self, peer_id: str) -> None:
        self.events.append(f"+{peer_id}")

    def peer_disconnected(self, peer_id: str) -> None:
        self.events.append(f"-{peer_id}")

    def propose(self, payloads: list[bytes], timeout: float, done: Any) -> None:
        raise NotImplementedError

    def status(self) -> dict[str, Any]:
        raise NotImplementedError


@pytest.fixture
def network() -> Iterator[MemoryNetwork]:
    network = MemoryNetwork()
    yield network
    network.close()
    wait_until(lambda: not any(thread.name.startswith("service-") for thread in threading.enumerate()))


@pytest.fixture
def pair(network: MemoryNetwork) -> tuple[Service, Any, Answers]:
    service, answers = Service(), Answers()
    network.register("a", Service())
    network.register("b", service)
    channel = network.channel_factory("a")("b")
    channel.connect()
    read(channel, answers)
    return service, channel, answers


def test_messages_and_answers_keep_their_order(network: MemoryNetwork, pair: tuple[Service, Any, Answers]) -> None:
    """Messages of one connection keep their order."""
    service, channel, answers = pair
    channel.send([vote(term) for term in range(50)])
    answers.wait(lambda: len(answers.messages) == 50)
    assert [message.term for message in service.received] == list(range(50))
    assert [message.term for message in answers.messages] == list(range(50))


def test_a_partition_loses_messages(network: MemoryNetwork, pair: tuple[Service, Any, Answers]) -> None:
    """The connection stays. After the partition, messages and answers arrive again."""
    service, channel, answers = pair
    network.cut([("b", "a")])
    channel.send([vote(1)])
    network.cut([])
    channel.send([vote(2)])
    answers.wait(lambda: bool(answers.messages))
    assert [message.term for message in service.received] == [2]
    assert [message.term for message in answers.messages] == [2]


def test_a_partition_refuses_new_connections(network: MemoryNetwork, pair: tuple[Service, Any, Answers]) -> None:
    """Nodes cannot connect over a cut network."""
    _, channel, answers = pair
    channel.close()
    answers.wait(lambda: answers.closed == ["closed by this side"])
    network.cut([("a", "b")])
    with pytest.raises(TransportError, match="cannot be reached"):
        channel.connect()
    network.cut([])
    channel.connect()


def test_a_crash_ends_connections_on_both_sides(network: MemoryNetwork, pair: tuple[Service, Any, Answers]) -> None:
    """The channel to the dead node notices the crash. So does a node to which the dead node was connected."""
    _, channel, answers = pair
    network.crash("b")
    answers.wait(lambda: answers.closed == ["b is gone"])
    with pytest.raises(TransportError):
        channel.send([vote(1)])
    with pytest.raises(TransportError, match="b is not there"):
        channel.connect()
    again = Service()
    network.register("b", again)
    channel.connect()
    network.crash("a")
    wait_until(lambda: again.events == ["+a", "-a"])


def test_a_message_that_cannot_be_encoded_is_refused(
    network: MemoryNetwork, pair: tuple[Service, Any, Answers]
) -> None:
    """Messages go through the wire's codec."""
    _, channel, _ = pair
    with pytest.raises((FrameRefused, TypeError)):
        channel.send([object()])
