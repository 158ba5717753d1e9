"""A node in this process: directory, threads, signals."""

import pytest

from benchmarks.log_only.state_machine import LogOnlyStateMachine
from raftlog import conf, signals
from raftlog.exceptions.storage import DirectoryInUse, IdentityMismatch, LogLost
from raftlog.node.history import leader_after
from raftlog.node.node import Node, check_position
from raftlog.operations.divergence.result import Divergence
from raftlog.raft.consensus.events import BecameCandidate, BecameLeader, LeaderFound, SteppedDown, VoteGranted
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import TermRun
from raftlog.raft.log.verify import Finding

CLUSTER, OTHER_CLUSTER = "c" * 32, "d" * 32


def settings(tmp_path, **changes):
    return conf.load_settings(
        {"NODE_ID": "a", "MEMBERS": {"a": "ws://127.0.0.1:1"}, "DATA_DIR": str(tmp_path / "raft"), **changes}
    )


@pytest.fixture
def node(tmp_path):
    node = Node(settings(tmp_path), state_machine=LogOnlyStateMachine())
    node.start()
    yield node
    node.stop()


def arguments_of(signal, send):
    """Call `send`, and return what a receiver of `signal` gets."""
    heard = []

    def receiver(signal, **arguments):
        heard.append(arguments)

    signal.connect(receiver)
    try:
        send()
    finally:
        signal.disconnect(receiver)
    [arguments] = heard
    return arguments


def test_damage_found_passes_plain_values(node):
    finding = Finding("log/1", 512, "a bad checksum")
    assert arguments_of(signals.damage_found, lambda: node._has_damage(finding)) == {
        "sender": None,
        "node_id": "a",
        "path": "log/1",
        "description": "log/1, offset 512: a bad checksum",
    }


def test_divergence_found_passes_plain_values(node):
    divergence = Divergence("a", 7, is_exact=True, cause="transaction", tables=["item"], rows=[], peer="b")
    assert arguments_of(signals.divergence_found, lambda: node._has_diverged(divergence)) == {
        "sender": None,
        "node_id": "a",
        "index": 7,
        "tables": ["item"],
        "description": "since entry 7: a transaction entry, in item, compared with b",
    }


def test_an_error_in_a_signal_receiver_is_logged_and_other_receivers_run(node, caplog):
    heard = []

    def broken(sender, **kwargs):
        raise ZeroDivisionError("in a receiver")

    def working(sender, description, **kwargs):
        heard.append(description)

    signals.damage_found.connect(broken)
    signals.damage_found.connect(working)
    try:
        node._has_damage(Finding("log/1", None, "a bad checksum"))
    finally:
        signals.damage_found.disconnect(broken)
        signals.damage_found.disconnect(working)
    assert heard == ["log/1: a bad checksum"]
    assert "in a receiver" in caplog.text


@pytest.mark.parametrize(
    ("event", "known"),
    [
        (BecameLeader(3), "a"),
        (LeaderFound(3, "b"), "b"),
        (SteppedDown(4, "no majority"), ""),
        (BecameCandidate(5), ""),
        (VoteGranted(5, "b"), ""),
    ],
)
def test_leader_after_names_the_leader_that_an_event_shows(event, known):
    assert leader_after(event, "a") == known


def test_a_second_node_on_the_same_directory_is_refused(node, tmp_path):
    with pytest.raises(DirectoryInUse):
        Node(settings(tmp_path), state_machine=LogOnlyStateMachine()).start()


def test_a_directory_of_another_node_is_refused(tmp_path):
    first = Node(settings(tmp_path), state_machine=LogOnlyStateMachine())
    first.start()
    first.stop()
    other = settings(tmp_path, NODE_ID="b", MEMBERS={"b": "ws://127.0.0.1:1"})
    with pytest.raises(IdentityMismatch, match=r"'a'.*'b'|'b'.*'a'"):
        Node(other, state_machine=LogOnlyStateMachine()).start()


class MachineAt(LogOnlyStateMachine):
    """A state machine whose database has this position: cluster id, index and term of the last applied entry."""

    def __init__(self, *position):
        super().__init__()
        self._position = position

    def position(self):
        return self._position


@pytest.mark.parametrize(
    ("position", "word"),
    [
        (("", 0, 0), None),  # a new or deleted database is rebuilt from the log
        ((CLUSTER, 4, 2), None),
        ((CLUSTER, 6, 2), "ends at 5"),
        ((CLUSTER, 4, 1), "of term 1"),
        ((OTHER_CLUSTER, 4, 2), "belongs to cluster d"),
    ],
)
def test_a_database_whose_position_is_not_in_the_log_is_refused(position, word):
    """Rule: log position."""
    log = RaftLog(last_index=5, term_runs=[TermRun(first_index=1, term=1), TermRun(first_index=3, term=2)])
    if word is None:
        check_position(MachineAt(*position), log, CLUSTER)
        return
    with pytest.raises(IdentityMismatch, match=word):
        check_position(MachineAt(*position), log, CLUSTER)


def test_a_database_that_is_older_than_the_log_is_not_refused():
    """A snapshot from another node brings the database up to date."""
    log = RaftLog(base=LogBase(index=5, term=2), last_index=7, term_runs=[TermRun(first_index=6, term=2)])
    check_position(MachineAt(CLUSTER, 4, 1), log, CLUSTER)
    with pytest.raises(IdentityMismatch, match="belongs to cluster d"):
        check_position(MachineAt(OTHER_CLUSTER, 4, 1), log, CLUSTER)


@pytest.mark.parametrize("last_index", [0, 3])
def test_a_log_that_ends_before_the_last_applied_entry_counts_as_lost(last_index):
    """An older copy of the directory lacks promises, like an empty directory. A new database would not bring them
    back."""
    log = RaftLog(last_index=last_index, term_runs=[TermRun(first_index=1, term=1)] if last_index else [])
    with pytest.raises(LogLost, match="no longer knows what it has promised"):
        check_position(MachineAt(CLUSTER, 4, 1), log, "")
