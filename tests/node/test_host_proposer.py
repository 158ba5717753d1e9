"""A process acts as the node of a one-voter cluster while it needs one. With more voters, it says how to start one."""

import os
import threading

import msgspec
import pytest

from benchmarks.log_only.state_machine import LogOnlyStateMachine
from raftlog import conf
from raftlog.client.answer import PendingAnswer
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DirectoryInUse
from raftlog.node import host_proposer as host
from raftlog.node.host_proposer import HostProposer
from raftlog.node.node import Node
from raftlog.node.run import start_when_free
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import OPEN_SESSION, EntryBatch, Run, client_payload
from raftlog.raft.consensus.state import HardState
from raftlog.raft.coordinator.messages import ClaimStatus, WriteLockClaim
from raftlog.raft.log.interest import Interest
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED
from tests.waiting import wait_until


@pytest.fixture(autouse=True)
def _without_a_database(monkeypatch):
    monkeypatch.setattr(Node, "make_state_machine", lambda node: LogOnlyStateMachine())


@pytest.fixture
def settings(tmp_path):
    return conf.load_settings({"DATA_DIR": str(tmp_path / "raft")})


@pytest.fixture
def make(settings):
    """Makes the proposer of one more process."""
    made = []

    def make_proposer():
        made.append(HostProposer(settings))
        return made[-1]

    yield make_proposer
    for proposer in made:
        proposer.leave()


KEY = b"k" * 24  # of the transaction that takes the write lock


def propose(proposer, timeout=20.0):
    answer = PendingAnswer()
    payload = client_payload(kind=OPEN_SESSION, session=os.urandom(16), sequence=0, acknowledged_below=0, body=b"")
    proposer.propose([payload], timeout, answer.set)
    [outcome] = answer.wait(timeout + 10)
    return outcome


def is_free(settings):
    """Whether no process is the node now."""
    node = Node(settings, state_machine=LogOnlyStateMachine())
    try:
        node.start()
    except DirectoryInUse:
        return False
    node.stop()
    return True


def test_a_process_is_the_node_while_it_proposes_and_lets_go_when_it_is_idle(make, settings):
    proposer = make()
    assert propose(proposer).status == APPLIED
    assert proposer._node.status().role == "leader"
    wait_until(lambda: is_free(settings))
    second = propose(proposer)
    assert second.status == APPLIED
    assert second.index > 3  # the log continues after its last entry


def test_two_processes_take_turns_as_the_node_and_lose_no_entry(make):
    first, second = make(), make()
    outcomes = []

    def work(proposer):
        for _ in range(20):
            outcomes.append(propose(proposer))

    threads = [threading.Thread(target=work, args=(proposer,)) for proposer in (first, second, first)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert [outcome.status for outcome in outcomes] == [APPLIED] * 60
    assert len({outcome.index for outcome in outcomes}) == 60  # no entry is lost or doubled


def test_raft_run_takes_over_before_the_process_is_idle(make, settings, monkeypatch):
    monkeypatch.setattr(host, "IDLE_TIME", 3600.0)
    proposer = make()
    propose(proposer)
    assert not is_free(settings)
    node = Node(settings)
    waiting_texts = []
    start_when_free(node, waiting_texts.append)
    try:
        assert str(os.getpid()) in waiting_texts[0]
        assert not Interest(settings.data_dir).is_shown()
    finally:
        node.stop()


def test_a_process_stays_the_node_while_it_has_the_clusters_write_lock(make, settings, monkeypatch):
    monkeypatch.setattr(host, "IDLE_TIME", 0.0)
    proposer = make()
    assert proposer.claim_write_lock(WriteLockClaim(KEY, "first", 20.0, 20.0)).status is ClaimStatus.HELD
    assert make().claim_write_lock(WriteLockClaim(b"o" * 24, "second", 0.5, 0.5)).status is ClaimStatus.LOCKED
    assert not is_free(settings)
    proposer.release_write_lock(KEY)
    wait_until(lambda: is_free(settings))


def test_a_lock_that_is_renewed_while_its_entry_is_under_way_ends_with_that_entry(make, settings):
    proposer, outcomes = make(), PendingAnswer()
    assert proposer.claim_write_lock(WriteLockClaim(KEY, "first", 20.0, 20.0)).status is ClaimStatus.HELD
    with proposer._changed:  # the outcome waits for this
        proposer.propose([client_payload(OPEN_SESSION, KEY[:16], int.from_bytes(KEY[16:]), 0, b"")], 20.0, outcomes.set)
        proposer._service_for(KEY, 20.0)  # as a renewal does
    assert outcomes.wait(20)
    wait_until(lambda: is_free(settings))


def test_a_proposal_is_not_proposed_if_another_process_stays_the_node(make, settings):
    node = Node(settings)
    node.start()  # the node has no socket, so that no process can be its client
    try:
        outcome = propose(make(), timeout=0.2)
    finally:
        node.stop()
    assert outcome.status == NOT_PROPOSED
    assert f"process {os.getpid()}".encode() in outcome.result


def test_the_log_and_not_the_settings_says_how_many_voters_there_are(settings, make):
    raw = {"DATA_DIR": str(settings.data_dir)}
    several = conf.load_settings({**raw, "MEMBERS": {"node1": "ws://127.0.0.1:1", "b": "ws://127.0.0.1:2"}})
    with pytest.raises(NodeUnavailable, match=r"manage\.py raft run"):
        propose(HostProposer(several))
    assert not settings.data_dir.exists()
    propose(make())
    outcome = propose(HostProposer(several))
    assert outcome.status == APPLIED  # the log has one voter, whatever the settings say


@pytest.fixture
def several_voters(settings):
    """The directory of a host whose log has two voters."""
    storage = open_storage(settings.data_dir, node_id="node1", cluster="raftlog", new_incarnation="cd" * 16)
    servers = {"node1": Server("ws://127.0.0.1:1", storage.metadata.incarnation), "b": Server("ws://127.0.0.1:2", "ab")}
    payload = encode_configuration(Configuration("ab" * 16, servers, ("b", "node1")))
    storage.hard_state.save(HardState(current_term=1, voted_for=""))
    storage.log.append(EntryBatch(1, [Run(count=1, term=1, log_time=1)], [payload]))
    storage.log.sync()
    storage.close()


def test_with_several_voters_calls_wait_for_raft_run_and_the_log_is_opened_once(several_voters, make, monkeypatch):
    """To open a log is slow, and would delay a node that restarts."""
    opened = []
    start = Node.start
    monkeypatch.setattr(Node, "start", lambda node, refuse: (opened.append(node), start(node, refuse)))
    for _ in range(2):
        outcome = propose(make(), timeout=0.05)
        assert outcome.status == NOT_PROPOSED
        assert b"cannot be reached. Start it with `manage.py raft run`" in outcome.result
    assert "cannot be reached" in read(make(), timeout=0.05)[1]
    assert len(opened) == 1


def test_only_a_node_without_peers_lets_reads_skip_it(make, settings):
    proposer = make()
    assert proposer.is_alone()
    assert not settings.data_dir.exists()
    applied = propose(proposer).index
    proposer.leave()
    assert proposer.is_alone()
    node = Node(settings)
    node.start()
    try:
        wait_until(lambda: node.is_leader() and node.service.state.raft.commit_index > applied)
        index, alone = node.service.state.raft.log.configuration
        servers = alone.servers | {"b": Server("ws://127.0.0.1:2", "ab" * 16)}
        grown = msgspec.structs.replace(alone, servers=servers, learners=("b",))
        node.service.state.call_locked(lambda raft, now: raft.change_configuration(grown, index, now))
        assert not proposer.is_alone()
    finally:
        node.stop()
    assert not proposer.is_alone()


def test_a_forked_child_waits_for_its_parent_to_let_go(make):
    proposer = make()
    propose(proposer)
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        proposer._start_over()  # host._forked() does the same for the process's own proposer
        status = propose(proposer).status
        proposer.leave()
        os.write(writer, b"%d" % status)
        os._exit(0)
    try:
        for _ in range(20):
            assert propose(proposer).status == APPLIED
    finally:
        os.waitpid(child, 0)
    os.close(writer)
    assert os.read(reader, 10) == b"%d" % APPLIED
    os.close(reader)


# Linearizable reads


def read(proposer, timeout=20.0):
    answers, answered = [], threading.Event()

    def done(index, reason):
        answers.append((index, reason))
        answered.set()

    proposer.read(timeout, done)
    assert answered.wait(timeout + 10)
    return answers[0]


def test_a_process_that_only_reads_becomes_the_node_too(make, settings):
    first, second = make(), make()
    index, reason = read(first)
    assert index > 0
    assert reason == ""
    assert read(second) == (index + 1, "")  # the second process leads now, and has added a no-op
    written = propose(first)
    assert read(second)[0] > written.index
    wait_until(lambda: is_free(settings))


@pytest.mark.slow
def test_reads_and_proposals_of_several_threads_take_turns(make):
    first, second = make(), make()
    stale = []

    def work(proposer, other):
        for _ in range(10):
            index = propose(proposer).index
            if read(other)[0] < index:
                stale.append(index)

    threads = [threading.Thread(target=work, args=pair) for pair in ((first, second), (second, first), (first, first))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
        assert not thread.is_alive()
    assert stale == []


def test_a_read_without_an_answer_names_the_process_that_is_the_node(make, settings):
    node = Node(settings)
    node.start()
    try:
        index, reason = read(make(), timeout=0.2)
    finally:
        node.stop()
    assert index == 0
    assert f"process {os.getpid()}" in reason


def test_a_read_without_a_node_and_with_several_voters_says_how_to_start_one(settings):
    raw = {"DATA_DIR": str(settings.data_dir)}
    several = conf.load_settings({**raw, "MEMBERS": {"node1": "ws://127.0.0.1:1", "b": "ws://127.0.0.1:2"}})
    with pytest.raises(NodeUnavailable, match=r"manage\.py raft run"):
        read(HostProposer(several))


def test_a_caller_hears_of_hooks_that_end_after_the_node_has_stopped(make):
    proposer, told = make(), []
    proposer.claim_write_lock(WriteLockClaim(KEY, "first", 20.0, 20.0))  # the node stays meanwhile
    server = proposer._node.service
    proposer.release_write_lock(KEY)
    proposer.leave()
    proposer.watch_hooks(KEY, 20.0, lambda: told.append(KEY))
    assert told == []
    server.note_hooks_ended(KEY)
    assert told == [KEY]
