"""Whole nodes with real threads in one process: elections, replication, lost leaders, and a diverged database."""

import threading

import msgspec
import pytest

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.storage import DiskFull, StorageFailed
from raftlog.node.status import node_status
from raftlog.raft.consensus.entries import CLIENT_KINDS
from raftlog.raft.consensus.state import Role
from raftlog.raft.coordinator.messages import ClaimStatus, KeyRequest, WriteLockClaim
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED, UNKNOWN
from raftlog.raft.server.problems import Problem
from raftlog.utils import clock
from tests.raft.log.memory import MemoryLog
from tests.raft.server.cluster import ELECTION_TIMEOUT, ServerCluster


def client_entries(machine):
    return [payload for payload in machine.applied if payload[0] in CLIENT_KINDS]


def test_a_single_voter_elects_itself_and_answers():
    with ServerCluster(1) as cluster:
        [outcome] = cluster.propose("a", cluster.payloads())
        assert outcome.status == APPLIED


def test_any_node_takes_proposals_and_every_node_applies_them_in_one_order():
    with ServerCluster(3) as cluster:
        cluster.leader()
        sent = []
        for node_id in cluster.ids:
            payloads = cluster.payloads(20)
            sent += payloads
            assert {outcome.status for outcome in cluster.propose(node_id, payloads)} == {APPLIED}
        machines = cluster.machines.values()
        cluster.wait(lambda: all(len(client_entries(m)) >= len(sent) for m in machines), "all apply everything")
        assert client_entries(cluster.machines["a"]) == sent
        assert len({tuple(machine.applied) for machine in machines}) == 1


def test_a_callers_own_node_has_applied_its_proposal_when_it_is_answered():
    with ServerCluster(3) as cluster:
        follower = cluster.followers()[0]
        for payload in cluster.payloads(20):
            cluster.propose(follower, [payload])
            assert payload in cluster.machines[follower].applied


def test_a_killed_leader_is_replaced_and_waiting_proposals_go_to_the_next_one():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        survivor = cluster.followers()[0]
        cluster.propose(survivor, cluster.payloads(5))
        cluster.network.crash(leader)
        assert {o.status for o in cluster.propose(survivor, cluster.payloads(50))} == {APPLIED}


def test_a_leader_cut_off_steps_down_and_its_callers_get_an_answer():
    """Messages are lost, connections stay: nothing but the timers can notice."""
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        cluster.isolate(leader)
        cut_off_at = clock.monotonic()
        outcomes = []
        answered = threading.Event()

        def done(result):
            outcomes.extend(result)
            answered.set()

        cluster.servers[leader].propose(cluster.payloads(), 8 * ELECTION_TIMEOUT, done)
        cluster.wait(lambda: leader not in cluster.leaders(), "the old leader steps down")
        assert clock.monotonic() - cut_off_at < 2 * ELECTION_TIMEOUT + 1.0
        others = [node_id for node_id in cluster.ids if node_id != leader]
        new_leader = cluster.leader(among=others)
        assert cluster.leaders() == [new_leader]
        assert {o.status for o in cluster.propose(new_leader, cluster.payloads(3))} == {APPLIED}
        assert answered.wait(8 * ELECTION_TIMEOUT + 5)
        assert outcomes[0].status == UNKNOWN
        cluster.network.cut([])
        cluster.wait(lambda: cluster.raft(leader).last_applied >= 4, "the old leader catches up")


def test_a_follower_that_was_cut_off_catches_up():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        follower = cluster.followers()[0]
        cluster.isolate(follower)
        cluster.propose(leader, cluster.payloads(100))
        cluster.network.cut([])
        cluster.wait(lambda: len(client_entries(cluster.machines[follower])) == 100, "the follower catches up")


def test_without_a_majority_a_proposal_ends_in_bounded_time_and_says_so():
    with ServerCluster(3) as cluster:
        survivor = cluster.leader()
        for node_id in cluster.ids:
            if node_id != survivor:
                cluster.network.crash(node_id)
        cluster.wait(lambda: not cluster.leaders() or cluster.leaders() == [], "the leader steps down")
        [outcome] = cluster.propose(survivor, cluster.payloads(), timeout=0.2)
        assert outcome.status == NOT_PROPOSED
        assert b"no majority" in outcome.result
        for node_id in cluster.ids:
            cluster.servers[node_id].stop(0.01)


def test_a_read_through_any_node_sees_all_writes_that_were_answered():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        cluster.propose(leader, cluster.payloads(10))
        written = cluster.raft(leader).last_applied
        for node_id in cluster.ids:
            index, reason = cluster.read_index(node_id, 5.0)
            assert index >= written, reason
            assert cluster.machines[node_id].last_applied >= written


def test_a_read_on_a_node_that_is_cut_off_is_refused():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        cluster.isolate(leader)
        index, reason = cluster.read_index(leader, 1.0)
        assert index == 0
        assert reason


def test_a_leader_that_stops_hands_leadership_over_first():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        term = cluster.raft(leader).current_term
        others = [node_id for node_id in cluster.ids if node_id != leader]
        cluster.propose(leader, cluster.payloads(3))
        cluster.servers[leader].stop(5)
        assert cluster.leader(among=others) in others
        # The old leader's vote is enough for its successor, so the third node may hear of the term later.
        cluster.wait(lambda: all(cluster.raft(other).current_term > term for other in others), "both know the term")
        assert [cluster.raft(other).current_term for other in others] == [term + 1, term + 1]


def test_a_payload_beyond_the_limit_is_refused_and_the_error_names_the_limit():
    with ServerCluster(1) as cluster:
        payload = cluster.payloads()[0] + b"x" * (1 << 20)
        [outcome] = cluster.propose("a", [payload])
        assert outcome.status == NOT_PROPOSED
        assert b"the limit is 1048576" in outcome.result


class Full(MemoryLog):
    """A disk without room while `full` is set."""

    full = False

    def append(self, batch):
        if self.full:
            raise DiskFull("no room")
        super().append(batch)


def test_proposals_are_applied_once_a_full_disk_has_room():
    with ServerCluster(3, log_store=Full) as cluster:
        leader = cluster.leader()
        for store in cluster.log_stores.values():
            store.full = True
        answered = threading.Event()
        cluster.servers[leader].propose(cluster.payloads(), 30.0, lambda outcomes: answered.set())
        cluster.wait(lambda: cluster.servers[leader].state.disk_full, "the disk is noticed to be full")
        assert any(problem.code == "disk_full" for problem in node_status(cluster.servers[leader]).problems)
        for store in cluster.log_stores.values():
            store.full = False
        assert answered.wait(20)
        assert {o.status for o in cluster.propose(leader, cluster.payloads(3))} == {APPLIED}
        cluster.wait(lambda: not any(s.state.disk_full for s in cluster.servers.values()), "all have room again")


class Broken(MemoryLog):
    """A disk whose syncs fail while `broken` is set."""

    broken = False

    def sync(self):
        if self.broken:
            raise StorageFailed("fdatasync failed: Input/output error")
        super().sync()


def test_a_failed_sync_takes_the_node_down_loudly_and_the_others_continue():
    with ServerCluster(3, log_store=Broken, may_die=True) as cluster:
        leader = cluster.leader()
        cluster.log_stores[leader].broken = True
        others = [node_id for node_id in cluster.ids if node_id != leader]
        cluster.servers[leader].propose(cluster.payloads(), 1.0, lambda outcomes: None)
        assert cluster.servers[leader].failed.wait(10)
        assert "StorageFailed" in cluster.servers[leader].failure
        cluster.network.crash(leader)
        assert {o.status for o in cluster.propose(others[0], cluster.payloads(3))} == {APPLIED}


def test_where_the_sync_of_a_callers_entry_fails_all_threads_end():
    with ServerCluster(3, log_store=Broken, may_die=True) as cluster:
        server = cluster.servers[cluster.leader()]
        cluster.log_stores[cluster.leader()].broken = True
        proposals = [(cluster.payloads(), 1.0, lambda outcomes: None)]
        server.start_thread("caller", lambda set_status: server.propose_here(proposals), lambda: None)
        assert server.failed.wait(10)
        assert server.stop(5) == []


def test_a_leader_whose_log_is_found_damaged_hands_over_and_continues():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        cluster.servers[leader].state.prefer_other_leader(
            "damaged", "its log is damaged: log-1.segment, offset 512: the checksum is wrong"
        )
        others = [node_id for node_id in cluster.ids if node_id != leader]
        cluster.leader(among=others)
        status = node_status(cluster.servers[leader])
        assert any(each.code == "log_damaged" and "offset 512" in each.text for each in status.problems)
        assert {outcome.status for outcome in cluster.propose(leader, cluster.payloads(3))} == {APPLIED}


def test_a_single_server_whose_log_is_found_damaged_continues_leading():
    with ServerCluster(1) as cluster:
        leader = cluster.leader()
        cluster.servers[leader].state.prefer_other_leader(
            "damaged", "its log is damaged: log-1.segment, offset 512: the checksum is wrong"
        )
        assert {outcome.status for outcome in cluster.propose(leader, cluster.payloads(3))} == {APPLIED}
        assert cluster.leaders() == [leader]


# A node whose database has diverged serves no reads, takes no proposals and does not lead

REASON = "its database has diverged"
DIVERGED = Problem("diverged", REASON)


def test_a_leader_that_stops_serving_hands_leadership_over_and_refuses():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        server = cluster.servers[leader]
        cluster.propose(leader, cluster.payloads(3))
        server.stop_serving(DIVERGED)
        assert server.state.raft.role is not Role.LEADER
        assert cluster.read_index(leader, 10) == (0, REASON)
        [outcome] = cluster.propose(leader, cluster.payloads())
        assert outcome.status == NOT_PROPOSED
        assert msgspec.msgpack.decode(outcome.result) == ["NotProposed", REASON]
        others = [node_id for node_id in cluster.ids if node_id != leader]
        for other in others:
            assert [outcome.status for outcome in cluster.propose(other, cluster.payloads())] == [APPLIED]
            assert cluster.read_index(other, 10)[0] > 0
        assert node_status(server).problems == [DIVERGED]
        # The diverged node still votes as a follower, so that one of the others may fail.
        one, other = others
        cluster.wait(
            lambda: (
                cluster.servers[other].state.raft.leader_id == one or cluster.servers[one].state.raft.leader_id == other
            ),
            "one of the others leads",
        )
        now_leads = next(node for node in others if cluster.servers[node].state.raft.role is Role.LEADER)
        survivor = next(node for node in others if node != now_leads)
        cluster.network.crash(now_leads)
        cluster.wait(lambda: cluster.servers[survivor].state.raft.role is Role.LEADER, "the survivor leads")
        assert [outcome.status for outcome in cluster.propose(survivor, cluster.payloads())] == [APPLIED]


def test_a_follower_that_stops_serving_never_campaigns():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        not_serving, other = cluster.followers()
        cluster.servers[not_serving].stop_serving(DIVERGED)
        cluster.network.crash(leader)
        cluster.wait(lambda: cluster.servers[other].state.raft.role is Role.LEADER, "the other one leads")
        assert cluster.servers[not_serving].state.raft.election_deadline == float("inf")


def test_waiting_callers_are_answered_when_a_node_stops_serving():
    with ServerCluster(3) as cluster:
        leader = cluster.leader()
        node = cluster.servers[leader]
        cluster.propose(leader, cluster.payloads())  # a new leader holds proposals back until it has heard of all locks
        for follower in cluster.followers():
            cluster.network.crash(follower)
        answered, outcomes = threading.Event(), []

        def done(found):
            outcomes.extend(found)
            answered.set()

        node.propose(cluster.payloads(), 60, done)
        cluster.wait(lambda: len(node.state.proposals) == 1, "the proposal waits")
        node.stop_serving(DIVERGED)
        assert answered.wait(10)
        assert [outcome.status for outcome in outcomes] == [UNKNOWN]  # the entry may already be in the log


def test_a_peer_may_be_removed_just_as_it_connects():
    class JustRemoved(dict):
        def __contains__(self, peer_id):
            return True

    with ServerCluster(1) as cluster:
        server = cluster.servers["a"]
        server.peers = JustRemoved()
        server.peer_connected("b")
        server.reconnect("b")


def test_a_node_that_has_stopped_refuses_calls_at_once():
    """No thread would answer. The caller would wait for its whole time limit, and not know that nothing was done."""
    with ServerCluster(1) as cluster:
        server = cluster.servers["a"]
        server.stop(5)
        with pytest.raises(NodeUnavailable, match="the node is stopping"):
            server.propose(cluster.payloads(), 60.0, print)
        with pytest.raises(NodeUnavailable, match="the node is stopping"):
            server.read(60.0, print)
        assert server.claim_write_lock(WriteLockClaim(b"k" * 24, "", 60.0, 60.0)).status is ClaimStatus.STOPPING
        assert server.allocate_keys(KeyRequest("thing", 1, 0, 0), 60.0) is None


@pytest.mark.parametrize(("origin", "checker"), [(0, 0), (1, 0), (1, 1)])
def test_a_malformed_entry_is_refused_outside_the_monitor(origin, checker):
    """Node 0 leads. It checks forwarded entries too, because the follower may run another release."""
    with ServerCluster(3) as cluster:
        nodes = [cluster.leader(), *cluster.followers()]
        state, (good, bad) = cluster.servers[nodes[checker]].state, cluster.payloads(2)

        def check_entry(payload):
            assert state.monitor._owner != threading.get_ident()
            if payload == bad:
                raise InvalidEntry("it contradicts itself")

        state.check_entry = check_entry
        applied, refused = cluster.propose(nodes[origin], [good, bad])
        assert (applied.status, refused.status) == (APPLIED, NOT_PROPOSED)
        assert msgspec.msgpack.decode(refused.result) == ["NotProposed", "it contradicts itself"]
        assert client_entries(cluster.machines[nodes[origin]]) == [good]
