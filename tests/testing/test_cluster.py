"""raft_cluster: nodes in the test's process, with databases of their own and faults on call."""

import math
import queue
import sqlite3
import threading
from itertools import permutations, product

import pytest
from django.db import connections

import raftlog
from raftlog.client.propose import current_session
from raftlog.client.refusals import proposal_failure
from raftlog.client.session import ClientSession
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.consensus.entries import CLIENT_KINDS, COMMAND, OPEN_SESSION, client_payload
from raftlog.raft.server.ports import NOT_PROPOSED
from tests.apply.warehouse.commands import OutOfStock, add_item, take
from tests.apply.warehouse.models import Item

REPLICATED = "raftlog.backends.sqlite3"


def names() -> list[str]:
    return sorted(Item.objects.values_list("name", flat=True))


def test_commands_and_transactions_reach_every_database(raft_cluster):
    cluster = raft_cluster(nodes=3)
    add_item.propose(name="tea", stock=5)
    Item.objects.create(name="milk")
    with cluster.on("b"):
        Item.objects.create(name="salt")
        assert take.propose(name="tea", quantity=2) == 3
        with pytest.raises(OutOfStock):
            take.propose(name="tea", quantity=9)
    cluster.assert_equal()
    for node in cluster.names:
        with cluster.on(node):
            assert names() == ["milk", "salt", "tea"]
            assert [call.outcome for call in raftlog.history()] == ["succeeded", "succeeded", "failed"]
    assert Item.objects.get(name="tea").stock == 3


def test_a_killed_leader_is_replaced_and_catches_up_when_it_is_restarted(raft_cluster):
    cluster = raft_cluster(nodes=3)
    add_item.propose(name="tea")
    killed = cluster.kill_leader()
    assert killed not in cluster.running
    assert cluster.leader() != killed
    add_item.propose(name="milk")
    Item.objects.create(name="salt")
    with cluster.on(killed), pytest.raises(NodeUnavailable, match=f"node {killed} is down"):
        add_item.propose(name="pepper")
    cluster.restart(killed)
    cluster.assert_equal()
    with cluster.on(killed):
        assert names() == ["milk", "salt", "tea"]


@pytest.mark.slow
def test_a_minority_commits_nothing_and_catches_up_after_the_partition(raft_cluster):
    cluster = raft_cluster(nodes=3)
    add_item.propose(name="tea")
    leader, *others = [cluster.leader(), *cluster.followers()]
    cluster.partition([leader], others)
    with cluster.on(others[0]):
        cluster.leader(*others)
        add_item.propose(name="milk")
    with cluster.on(leader):
        with pytest.raises((raftlog.exceptions.OutcomeUnknown, raftlog.exceptions.NotProposed)):
            add_item.using(timeout=0.5).propose(name="salt")
        with raftlog.max_staleness(math.inf):
            assert names() == ["tea"]
        with pytest.raises(raftlog.exceptions.ReadNotConfirmed), raftlog.linearizable(timeout=0.3):
            pass
    with cluster.on(others[1]):
        assert names() == ["milk", "tea"]
    cluster.assert_equal(*others)
    with pytest.raises(AssertionError, match=r"warehouse_item, key .*: the row exists on"):
        cluster._compare([leader, others[0]])
    cluster.heal()
    cluster.assert_equal()


def test_a_paused_node_applies_nothing_until_it_is_resumed(raft_cluster):
    cluster = raft_cluster(nodes=3)
    follower = cluster.followers()[0]
    cluster.pause(follower)
    with cluster.on(cluster.leader()):
        add_item.propose(name="tea")
    with cluster.on(follower), raftlog.max_staleness(math.inf):
        assert names() == []
    cluster.assert_equal()  # of the others
    cluster.resume(follower)
    cluster.assert_equal()
    with cluster.on(follower):
        assert names() == ["tea"]


def test_a_new_unit_of_work_on_any_host_sees_the_last_commit(raft_cluster):
    cluster = raft_cluster(nodes=3)
    for count, (writer, reader) in enumerate(3 * list(permutations(cluster.names, 2)), 1):
        with cluster.on(writer):
            Item.objects.create(name=str(count))
        with cluster.on(reader):
            connections["default"].close_if_unusable_or_obsolete()
            assert len(names()) == count


def test_entries_without_rows_do_not_block_reads_on_a_host_that_cannot_apply(raft_cluster):
    cluster = raft_cluster(nodes=3)
    leader, follower = cluster.leader(), cluster.followers()[0]
    add_item.propose(name="tea")
    cluster.wait_applied()
    cluster._nodes[follower].gate.clear()
    with cluster.on(leader):
        ClientSession(current_session().proposer).open(5)
    with cluster.on(follower), raftlog.linearizable():
        assert names() == ["tea"]
    with cluster.on(leader):
        add_item.propose(name="milk")
    with cluster.on(follower), pytest.raises(raftlog.exceptions.ReadNotConfirmed), raftlog.linearizable(timeout=0.1):
        pass


def test_assert_equal_names_a_row_that_was_edited_by_hand(raft_cluster):
    cluster = raft_cluster(nodes=3)
    add_item.propose(name="tea", stock=5)
    cluster.assert_equal()
    with sqlite3.connect(cluster.path("c")) as connection:
        connection.execute("UPDATE warehouse_item SET stock = 7")
    connection.close()
    with pytest.raises(AssertionError) as raised:
        cluster.assert_equal()
    (key,) = Item.objects.values_list("pk", flat=True)
    assert f"warehouse_item, key {key}, column stock: 5 on a, 7 on c" in str(raised.value)


@pytest.mark.raft_cluster(1)
def test_a_single_node_keeps_acknowledged_writes_when_it_is_killed(raft_cluster):
    cluster = raft_cluster()
    assert cluster.names == ["a"]
    for number in range(5):
        add_item.propose(name=f"item {number}")
    cluster.kill("a")
    with pytest.raises(NodeUnavailable):
        add_item.propose(name="tea")
    cluster.restart("a")
    add_item.propose(name="tea")
    assert len(names()) == 6


@pytest.mark.slow
def test_a_cluster_starts_empty_and_leaves_no_thread_and_no_database(raft_cluster):
    from raftlog.testing.cluster.cluster import RaftCluster

    before, threads = connections["default"], set(threading.enumerate())
    with RaftCluster(3):
        add_item.propose(name="before")  # makes the template of the databases
    with RaftCluster(3) as cluster:
        assert names() == []
        directory = cluster.path("a").parent
    assert connections["default"] is before
    assert {thread for thread in set(threading.enumerate()) - threads if "raftlog-" in thread.name} == set()
    assert not directory.exists()


def test_a_name_that_is_not_a_node_is_refused(raft_cluster):
    cluster = raft_cluster(nodes=3)
    with pytest.raises(ValueError, match="there is no node 'x'; the nodes are a, b, c"):
        cluster.kill("x")
    with pytest.raises(ValueError, match="nodes is 0"):
        raft_cluster(nodes=0)


def test_the_leader_appends_no_entry_that_it_cannot_decode(raft_cluster):
    cluster = raft_cluster(nodes=3)
    entries = [(kind, b"text") for kind in CLIENT_KINDS - {OPEN_SESSION, COMMAND}]  # a call is never appended
    before, outcomes = cluster.wait_applied(), queue.SimpleQueue()
    for name, (kind, body) in product([cluster.leader(), cluster.followers()[0]], entries):
        cluster._node(name).server.propose([client_payload(kind, bytes(16), 1, 0, body)], 60, outcomes.put)
        (outcome,) = outcomes.get(timeout=90)
        assert outcome.status == NOT_PROPOSED
        assert "cannot be decoded" in str(proposal_failure(outcome))
    assert cluster.wait_applied() - before < len(entries)  # an election may have added one
