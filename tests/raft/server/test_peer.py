"""The connection to a peer: its thread connects with backoff, and one thread at a time sends."""

from types import SimpleNamespace

import pytest

from raftlog.exceptions.transport import TransportError
from raftlog.raft.consensus.log import FetchEntries
from raftlog.raft.server.deferred import run
from raftlog.raft.server.monitor import Monitor
from raftlog.raft.server.peer import FIRST_BACKOFF, MAX_BACKOFF, Peer
from tests.raft.server.scripted import ScriptedMonitor


class Channel:
    """Never connects."""

    attempts = 0

    def connect(self):
        self.attempts += 1
        raise ConnectionRefusedError("refused")

    def close(self):
        pass


@pytest.fixture
def monitor():
    return ScriptedMonitor()


@pytest.fixture
def channel():
    return Channel()


@pytest.fixture
def peer(monitor, channel):
    core = SimpleNamespace(node_id="a", suspect_leader=lambda peer, now: None, peer_reset=lambda peer: None)
    state = SimpleNamespace(
        monitor=monitor,
        stopping=False,
        raft=core,
        connection_lost=lambda peer, now: None,
        process_ready=lambda now, wake=(): [],
    )
    found = Peer(state, "b", channel, lambda: 1.0, start_thread=None)
    state.peers = {"b": found}
    return found


def stop(peer):
    peer._state.stopping = True


def test_the_pause_between_attempts_doubles_up_to_a_bound(peer, monitor, channel):
    def time_is_over():
        monitor.now = monitor.waited_for[-1]

    monitor.steps = [time_is_over] * 9 + [lambda: stop(peer)]
    peer.main(lambda doing: None)
    pauses = [later - earlier for earlier, later in zip([0.0, *monitor.waited_for], monitor.waited_for, strict=False)]
    assert pauses[:3] == pytest.approx([FIRST_BACKOFF, 2 * FIRST_BACKOFF, 4 * FIRST_BACKOFF])
    assert max(pauses) == pytest.approx(MAX_BACKOFF)
    assert channel.attempts == 10


def test_other_notifications_do_not_end_the_pause(peer, monitor, channel):
    monitor.steps = [lambda: None, lambda: None, lambda: stop(peer)]
    peer.main(lambda doing: None)
    assert channel.attempts == 1
    assert len(set(monitor.waited_for)) == 1


def test_a_peer_that_has_connected_is_tried_at_once(peer, monitor, channel):
    def it_connects():
        # A scripted wait holds the monitor, which a real one leaves.
        monitor.__exit__(None, None, None)
        peer.retry_now()
        monitor.__enter__()

    monitor.steps = [it_connects, lambda: stop(peer)]
    peer.main(lambda doing: None)
    assert channel.attempts == 2
    assert monitor.now == 0.0
    assert monitor.waited_for[1] == pytest.approx(FIRST_BACKOFF)


@pytest.mark.parametrize(
    ("lasts", "pauses"),
    [(0.0, [FIRST_BACKOFF, 2 * FIRST_BACKOFF, 4 * FIRST_BACKOFF]), (2 * MAX_BACKOFF, [FIRST_BACKOFF] * 3)],
)
def test_the_pause_grows_after_connections_that_end_at_once(peer, monitor, channel, lasts, pauses):
    """The peer may accept each connection and close it. The pause starts over after a connection that lasted."""
    found = []

    def connect():
        channel.attempts += 1

    def receive():
        assert peer.connected
        monitor.now += lasts
        raise TransportError("closed")

    def time_is_over():
        found.append(monitor.waited_for[-1] - monitor.now)
        monitor.now = monitor.waited_for[-1]

    channel.connect, channel.receive = connect, receive
    monitor.steps = [time_is_over, time_is_over, lambda: (time_is_over(), stop(peer))]
    peer.main(lambda doing: None)
    assert channel.attempts == 3
    assert found == pytest.approx(pauses)
    assert (peer.connected, peer.last_error) == (False, "closed")


class Wire:
    """Takes everything at once, unless `rest` says how the rest is sent."""

    rest = None

    def __init__(self):
        self.sent = []

    def start_sending(self, messages, urgent):
        self.sent += messages
        rest, self.rest = self.rest, None
        return rest

    def send(self, messages, urgent):
        self.sent += messages

    def close(self):
        self.sent.append("closed")


@pytest.fixture
def wire():
    return Wire()


@pytest.fixture
def connected(wire):
    """A connected peer. `due` has the core's messages for it, and `threads` the threads that it has started."""
    batch = SimpleNamespace(read=lambda first_index, last_index, max_bytes: f"entries {first_index}-{last_index}")
    state = SimpleNamespace(monitor=Monitor(), due=["entries"], threads=[], log_store=batch)
    state.raft = SimpleNamespace(
        leader_id="a",
        next_message=lambda peer, now: state.due.pop(0) if state.due else None,
        next_deadline=lambda peer: 7.0,
        fetched=lambda fetch, batch, now: batch,
    )
    found = Peer(state, "b", wire, lambda: 1.0, lambda name, main, wake: state.threads.append(main))
    found.connected = True
    return found


def run_threads(peer):
    while peer._state.threads:
        peer._state.threads.pop(0)(lambda doing: None)


def test_a_thread_that_leaves_the_monitor_sends(connected, wire):
    sends = connected.take(1.0)
    assert wire.sent == []
    run(sends)
    assert wire.sent == ["entries"]
    assert connected.take(1.1) == []
    assert connected._state.threads == []


def test_two_threads_never_send_at_once_and_the_first_one_sends_the_later_messages(connected, wire):
    """Messages must leave in the order in which the core has given them out."""
    sends = connected.take(1.0)
    connected._state.due = ["more"]
    assert connected.take(1.1) == []
    assert connected.next_deadline() == float("inf"), "the timer thread need not look either"
    run(sends)
    assert wire.sent == ["entries", "more"]
    assert connected.next_deadline() == 7.0


def test_a_thread_of_its_own_sends_the_bytes_that_the_socket_did_not_take(connected, wire):
    """A caller's thread does not wait for a slow peer."""
    wire.rest = lambda: wire.sent.append("the rest")
    run(connected.take(1.0))
    assert wire.sent == ["entries"]
    connected._state.due = ["more"]
    assert connected.take(1.1) == [], "the rest goes first"
    run_threads(connected)
    assert wire.sent == ["entries", "the rest", "more"]


def test_a_thread_of_its_own_reads_old_entries_from_disk(connected, wire):
    connected._state.due = ["a heartbeat", FetchEntries("b", 1, 5, 9, 100), "more"]
    run(connected.take(1.0))
    assert wire.sent == ["a heartbeat"]
    run_threads(connected)
    assert wire.sent == ["a heartbeat", "entries 5-9", "more"]


def test_what_is_due_while_there_is_no_connection_is_not_taken(connected):
    connected.connected = False
    assert connected.take(1.0) == []
    assert connected.next_deadline() == float("inf")
    assert connected._state.due == ["entries"]


def test_messages_on_a_lost_connection_are_lost_and_the_next_ones_are_sent(connected, wire):
    def lost(messages, urgent):
        wire.start_sending = Wire.start_sending.__get__(wire)
        raise TransportError("lost")

    wire.start_sending = lost
    run(connected.take(1.0))
    connected._state.due = ["more"]
    run(connected.take(1.1))
    assert wire.sent == ["more"]
