"""The leader's sequences."""

from raftlog.raft.coordinator.keys import Sequences
from raftlog.raft.coordinator.messages import KeyRequest
from tests.raft.server.cluster import ServerCluster


def test_all_nodes_allocate_consecutive_keys_above_the_counter_until_it_is_set_back_or_the_leader_changes():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        term = cluster.raft(leader).current_term

        def allocate(node_id, count=1, counter=0, epoch=0, table="thing"):
            return cluster.servers[node_id].allocate_keys(KeyRequest(table, count, counter, epoch), 20.0)

        assert [allocate(node_id, 2) for node_id in cluster.ids] == [(1, term), (3, term), (5, term)]
        assert allocate("a", table="other").first == 1
        assert allocate("b", counter=100).first == 101
        assert allocate("c", epoch=9).first == 1
        assert allocate("a", counter=100).first == 2  # its counter is from before the reset
        other = cluster.followers()[0]
        cluster.isolate(leader)
        keys = allocate(other, counter=1, epoch=9)
        assert keys.first == 2
        assert keys.term > term
        cluster.wait(lambda: leader not in cluster.leaders(), "the old leader steps down")
        assert cluster.servers[leader].allocate_keys(KeyRequest("thing", 1, 0, 0), 0.05) is None


def test_an_allocation_that_is_requested_again_gets_the_same_keys():
    sequences, two = Sequences(term=3), KeyRequest("thing", 2, 0, 0)
    sequences.update("b", {1: two})
    sequences.update("c", {1: two})
    sequences.update("b", {1: two, 2: two})
    assert sequences.allocated == {"b": {1: (1, 3), 2: (5, 3)}, "c": {1: (3, 3)}}
