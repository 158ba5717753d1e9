"""A node finds the members' addresses, learns new ones from their hellos, and notices a member that runs twice."""

import asyncio
from types import SimpleNamespace

import pytest

from raftlog.exceptions.transport import HandshakeRefused, TransportError
from raftlog.operations.membership import peer_addresses as module
from raftlog.operations.membership.peer_addresses import REMEMBERED, PeerAddresses
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.transport.handshake import PEER, RemoteHello


class Clock:
    """A clock that only the test moves."""

    now = 100.0

    def monotonic(self):
        return self.now


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(module, "clock", clock)
    return clock


@pytest.fixture
def noted():
    """(member, address) of each address that was written into the log."""
    return []


@pytest.fixture
def answering():
    """The process that answers at b's address: "" if there is none. The list is empty if an answer takes too long."""
    return ["member"]


@pytest.fixture
def lookups():
    """The peers to which the node was asked to reconnect."""
    return []


@pytest.fixture
def known(clock, noted, answering, lookups):
    servers = {"a": Server("a:log", "directory-a"), "b": Server("b:log", "directory-b")}
    settings = SimpleNamespace(node_id="a", address="a:mine", members={"a": "a:mine", "b": "b:settings"})
    configuration = Configuration("c" * 32, servers, ("a", "b"))

    def reconnect(peer):
        """Connects to the process that answers at b's address. Without one, all addresses of b are tried in vain."""
        lookups.append(peer)
        clock.now += 0.01
        for run in answering:
            if run:
                known.answers(hello(run))
                known.found(hello(run, found_at="b:log"))
            for _ in range(0 if run else 4):
                known.next(peer)

    known = PeerAddresses(settings, lambda: configuration, lambda *moved: noted.append(moved), reconnect)
    return known


def hello(run="first", **changes):
    about = {"incarnation": "directory-b", "address": "b:named", "run": run} | changes
    return RemoteHello("b", PEER, 1, "c" * 32, **about)


def test_a_peer_is_tried_at_its_address_in_the_log_then_its_own_then_the_settings(known):
    assert [known.next("b") for _ in range(3)] == ["b:log", "b:settings", "b:log"]
    known.was_found(hello())
    known.answers(hello())
    known.found(hello(found_at="b:settings"))
    assert known.of("b") == "b:settings"
    assert [known.next("b") for _ in range(4)] == ["b:log", "b:named", "b:settings", "b:log"]
    with pytest.raises(TransportError, match="no address is known for x"):
        known.next("x")


@pytest.mark.parametrize(
    ("connects", "changes", "expected"),
    [
        ("found", {"found_at": "b:named"}, [("b", "b:named")]),
        ("found", {"found_at": "b:settings"}, []),  # the process names another address as its own
        ("found", {"found_at": "b:log", "address": "b:log"}, []),  # the log has this address
        ("found", {"found_at": "b:named", "incarnation": "emptied"}, []),
        ("was_found", {"found_at": "a:mine"}, [("a", "a:mine")]),
        ("was_found", {"found_at": "a:log"}, []),
        ("was_found", {"found_at": "a:mine", "incarnation": "emptied"}, []),
    ],
)
def test_only_a_proved_address_is_written_into_the_log(known, noted, connects, changes, expected):
    getattr(known, connects)(hello(**changes))
    assert noted == expected


def test_an_address_that_another_directory_names_is_ignored(known):
    known.was_found(hello(incarnation="emptied", address="b:elsewhere"))
    assert "b:elsewhere" not in [known.next("b") for _ in range(3)]


def admit(known, run):
    asyncio.run(known.admit(hello(run)))


def test_a_node_that_is_restarted_does_not_count_as_running_twice(known, clock, answering):
    for run in ("first", "first", "second", "third", "third"):
        clock.now += 1
        answering[:] = [run]
        admit(known, run)
    assert not known.runs_of("b")


def test_a_copy_is_refused_at_once_where_the_member_answers_at_its_address(known, clock, answering):
    known.answers(hello("member"))
    known.found(hello("member", found_at="b:log"))
    clock.now += 1_000
    for _ in range(3):  # the copy is refused each time, although the member stays connected
        with pytest.raises(HandshakeRefused, match="b is running twice: stop the copy; the member is member"):
            admit(known, "copy")
        clock.now += REMEMBERED - 1
    assert known.runs_of("b") == ["member", "copy"]
    answering[:] = ["started again"]
    known.lost("b")
    admit(known, "started again")
    clock.now += REMEMBERED + 1
    assert not known.runs_of("b")  # the copy has ended


def test_the_member_is_looked_for_once_for_each_process_that_connects(known, clock, answering, lookups):
    for _ in range(3):
        clock.now += 1
        with pytest.raises(HandshakeRefused):
            admit(known, "copy")
    assert lookups == ["b"]


def test_a_peer_is_accepted_if_no_process_answers_at_the_members_address(known, answering):
    answering[:] = [""]
    admit(known, "moved")


def test_a_peer_is_refused_if_its_address_cannot_be_checked_in_time(known, answering, monkeypatch):
    answering.clear()
    monkeypatch.setattr(module, "PROBE_TIMEOUT", -1)
    with pytest.raises(HandshakeRefused, match="probing the address of b took over -1 s; try again"):
        admit(known, "member")
