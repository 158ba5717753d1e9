"""The cluster's write lock on its way from callers to the leader and back, and the proposals that it holds back."""

import threading

import pytest

from raftlog.consensus.entries import KEY, TRANSACTION, client_payload
from raftlog.consensus.state import Role
from raftlog.runtime.ports import APPLIED, ForwardProposals, WriteLockGranted, WriteLockReleased, WriteLockRequest
from raftlog.runtime.proposals import Proposals
from raftlog.runtime.write_lock import REPEAT, WriteLocks
from raftlog.runtime.write_lock_queue import SCHEMA_LOCK_HOLD_LIMIT, WriteLockQueue
from tests.runtime.cluster import Cluster
from tests.runtime.test_proposals import FakeRaft, ended

MINE, OTHERS = b"m" * 16, b"o" * 16


def payload(session, sequence=1):
    return client_payload(TRANSACTION, session, sequence, 0, b"x")


KEY_OF_MINE = payload(MINE)[KEY]


@pytest.fixture
def raft():
    raft = FakeRaft()
    raft.last_applied = 0
    return raft


@pytest.fixture
def write_locks(raft):
    return WriteLocks(raft, WriteLockQueue())


def test_a_request_goes_to_the_leader_again_and_again_until_it_is_answered(raft, write_locks):
    answers = []
    write_locks.take(KEY_OF_MINE, False, 9.0, answers.append, 0.0)
    assert not write_locks.to_send
    raft.follow("a", 2)
    write_locks.leadership_changed(0.1)
    request = WriteLockRequest(2, "b", "a", KEY_OF_MINE, False, False)
    assert write_locks.take_messages("c") == []
    assert write_locks.take_messages("a") == [request]
    assert write_locks.take_ready(0.2) == []
    assert write_locks.take_messages("a") == []
    assert write_locks.take_ready(0.1 + REPEAT) == []
    assert write_locks.take_messages("a") == [request]
    write_locks.granted(KEY_OF_MINE, 5)
    assert write_locks.take_ready(0.3 + REPEAT) == []  # this node has not applied entry 5 yet
    raft.last_applied = 5
    assert write_locks.take_ready(0.4 + REPEAT) == [(answers.append, True)]
    assert (write_locks.asked, write_locks.to_send) == ({}, [])


def test_a_change_of_leader_before_the_answer_asks_the_next_one(raft, write_locks):
    raft.follow("a", 2)
    write_locks.take(KEY_OF_MINE, True, 9.0, print, 0.0)
    write_locks.granted(KEY_OF_MINE, 5)
    raft.follow("c", 3)
    write_locks.leadership_changed(0.1)
    raft.last_applied = 5
    assert write_locks.take_ready(0.2) == []
    assert write_locks.take_messages("c") == [WriteLockRequest(3, "b", "c", KEY_OF_MINE, True, False)]


def test_a_request_ends_at_its_deadline_and_the_leader_hears_of_it(raft, write_locks):
    raft.follow("a", 2)
    write_locks.take(KEY_OF_MINE, False, 0.3, print, 0.0)
    write_locks.take_messages("a")
    assert write_locks.next_deadline == 0.3
    assert write_locks.take_ready(0.3) == [(print, False)]
    assert write_locks.take_messages("a") == [WriteLockReleased(2, "b", "a", KEY_OF_MINE)]
    write_locks.granted(KEY_OF_MINE, 5)  # the grant comes after the release was sent
    assert (write_locks.asked, write_locks.to_send) == ({}, [])


def test_a_grant_that_is_repeated_does_not_end_the_write_lock_that_is_in_use(raft, write_locks):
    raft.follow("a", 2)
    write_locks.take(KEY_OF_MINE, False, 9.0, print, 0.0)
    write_locks.take_messages("a")
    write_locks.take_ready(REPEAT)  # the repeated request is sent before the grant comes
    write_locks.take_messages("a")
    raft.last_applied = 5
    for _ in range(2):
        write_locks.granted(KEY_OF_MINE, 5)
        write_locks.take_ready(REPEAT)
    assert not write_locks.to_send


def test_without_a_leader_only_a_schema_change_waits_for_the_write_lock(raft, write_locks):
    write_locks.take(KEY_OF_MINE, False, 9.0, print, 0.0)
    write_locks.take(payload(MINE, 2)[KEY], True, 9.0, len, 0.0)
    assert write_locks.take_ready(REPEAT) == [(print, False)]
    assert write_locks.take_ready(8.0) == []


def test_the_leader_serves_its_own_callers_and_its_peers_alike(raft):
    queue = WriteLockQueue()
    write_locks = WriteLocks(raft, queue)
    raft.lead(4)
    assert write_locks.receive(WriteLockRequest(4, "c", "b", payload(OTHERS)[KEY], False, False), 0.0) is None
    write_locks.take(KEY_OF_MINE, False, 9.0, print, 0.0)
    holder = queue.grant(8, 0.0)
    granted = WriteLockGranted(4, "b", "c", payload(OTHERS)[KEY], 8)
    assert write_locks.grant_message(holder) == granted
    # The answer was lost: the peer asks again.
    assert write_locks.receive(WriteLockRequest(4, "c", "b", payload(OTHERS)[KEY], False, False), 0.1) == granted
    write_locks.receive(WriteLockReleased(4, "c", "b", payload(OTHERS)[KEY]), 0.2)
    assert queue.grant(9, 0.2).key == KEY_OF_MINE
    raft.role = Role.FOLLOWER
    assert write_locks.receive(WriteLockRequest(4, "c", "b", payload(OTHERS)[KEY], False, False), 0.3) is None


# Proposals


@pytest.fixture
def proposals(raft):
    return Proposals(raft, lambda now: 0, max_waiting=5)


def grant(proposals, *, is_schema_lock=False, now=0.0):
    proposals.write_locks.ask(KEY_OF_MINE, "b", is_schema_lock=is_schema_lock, is_renewal=False, now=now)
    proposals.write_locks.grant(1, now)


def forwarded(*payloads, request_id=3):
    return ForwardProposals(2, "a", "b", request_id, list(payloads))


def test_entries_of_others_wait_for_the_holders_entry_and_keep_their_order(raft, proposals):
    raft.lead(2)
    grant(proposals)
    proposals.submit([([payload(OTHERS, 1)], 9.0, print)], 0.0)
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 2)), 0.1) is None
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 3), request_id=4), 0.2) is None
    assert proposals.move_write_locks(0.3) == ([], [])
    assert raft.appended == []
    proposals.submit([([payload(MINE)], 9.0, print)], 0.4)
    responses, _ = proposals.move_write_locks(0.4)
    assert raft.appended == [payload(MINE), payload(OTHERS, 1), payload(OTHERS, 2), payload(OTHERS, 3)]
    assert [(answer.request_id, answer.first_index, answer.recipient) for answer in responses] == [
        (3, 3, "a"),
        (4, 4, "a"),
    ]


def test_the_holders_entry_in_a_forwarded_request_is_appended_at_once(raft, proposals):
    raft.lead(2)
    grant(proposals)
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 1), payload(MINE)), 0.1) is None
    assert raft.appended == [payload(MINE)]
    assert proposals.move_write_locks(0.2)[0][0].keys == [payload(OTHERS, 1)[KEY]]
    assert raft.appended == [payload(MINE), payload(OTHERS, 1)]


def test_forwarded_proposals_are_refused_if_too_many_are_held_back(raft, proposals, monkeypatch):
    monkeypatch.setattr("raftlog.runtime.write_lock_queue.MAX_HELD", 1)
    raft.lead(2)
    grant(proposals)
    answer = proposals.propose_forwarded(forwarded(payload(OTHERS, 1), payload(OTHERS, 2)), 0.1)
    assert (answer.first_index, answer.reason) == (0, "overloaded")
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 1)), 0.1) is None


def test_proposals_that_a_schema_lock_holds_back_for_too_long_are_refused(raft, proposals):
    raft.lead(2)
    grant(proposals, is_schema_lock=True)
    proposals.submit([([payload(OTHERS, 1)], 99.0, print)], 0.0)
    proposals.propose_forwarded(forwarded(payload(OTHERS, 2)), 0.0)
    proposals.write_locks.ask(KEY_OF_MINE, "b", is_schema_lock=True, is_renewal=True, now=SCHEMA_LOCK_HOLD_LIMIT - 1)
    [answer], answered = proposals.move_write_locks(SCHEMA_LOCK_HOLD_LIMIT)
    [(_, [outcome])] = answered
    assert b"schema change" in outcome.result
    assert raft.appended == []
    assert (answer.first_index, answer.reason, answer.keys) == (0, "schema_lock", [payload(OTHERS, 2)[KEY]])
    # The node that has forwarded the proposals:
    other = FakeRaft()
    other.node_id = "a"
    theirs = Proposals(other, lambda now: 0, max_waiting=5)
    other.follow("b", 2)
    theirs.submit([([payload(OTHERS, 1), payload(OTHERS, 2)], 9.0, print)], 0.0)
    message = theirs.take_forward("b")
    [(_, [outcome])] = theirs.forward_answered(
        type(answer)(2, "b", "a", message.request_id, 0, "b", "schema_lock", answer.keys), 0.1
    )
    assert outcome.key == payload(OTHERS, 2)[KEY]
    assert len(theirs) == 1  # the leader has appended the other proposal


def test_a_write_lock_ends_with_the_leadership_and_held_proposals_go_to_the_next_leader(raft, proposals):
    raft.lead(2)
    grant(proposals)
    proposals.submit([([payload(OTHERS, 1)], 9.0, print)], 0.0)
    raft.follow("c", 3)
    proposals.leadership_changed(0.1)
    assert proposals.write_locks.is_idle
    assert proposals.take_forward("c").payloads == [payload(OTHERS, 1)]
    assert ended(proposals.expire(9.0))


# Whole nodes with real threads


def take(cluster, node_id, session, sequence=1, timeout=5.0, is_schema_lock=False):
    return cluster.servers[node_id].take_write_lock(
        payload(session, sequence)[KEY], is_schema_lock=is_schema_lock, timeout=timeout
    )


def propose(cluster, node_id, entry):
    answered, outcomes = threading.Event(), []

    def done(some):
        outcomes.extend(some)
        answered.set()

    cluster.servers[node_id].propose([entry], 20.0, done)
    return answered, outcomes


def test_on_any_node_the_holder_goes_first_and_others_follow():
    with Cluster(3) as cluster:
        for number, node_id in enumerate(cluster.ids, 1):
            cluster.leader()
            assert take(cluster, node_id, MINE, number)
            waiting = [propose(cluster, other, payload(OTHERS, 10 * number + n)) for n, other in enumerate(cluster.ids)]
            queue = cluster.servers[cluster.leader()].state.proposals.write_locks
            cluster.wait(lambda q=queue: sum(len(h.payloads) for h in q.held_back) == 3, "all three are held back")
            mine, _ = propose(cluster, node_id, payload(MINE, number))
            assert mine.wait(20)
            for answered, outcomes in waiting:
                assert answered.wait(20)
                assert outcomes[0].status == APPLIED
            applied = cluster.machines[node_id].applied
            order = [entry[KEY] for entry in applied if entry[0] == TRANSACTION][-4:]
            assert order[0] == payload(MINE, number)[KEY]


def test_the_next_holder_begins_with_the_entry_of_the_last_one_applied():
    with Cluster(3) as cluster:
        cluster.leader()
        for number in range(1, 13):
            node_id = cluster.ids[number % 3]
            assert take(cluster, node_id, MINE, number)
            seen = [entry for entry in cluster.machines[node_id].applied if entry[0] == TRANSACTION]
            assert len(seen) == number - 1
            propose(cluster, node_id, payload(MINE, number))


def test_a_write_lock_ends_if_its_node_or_the_leader_is_gone():
    with Cluster(3) as cluster:
        leader = cluster.leader()
        first, second = cluster.followers()
        assert take(cluster, first, MINE, 1)
        answered, _ = propose(cluster, second, payload(OTHERS, 1))
        cluster.network.crash(first)
        assert answered.wait(20)
        assert take(cluster, second, OTHERS, 2)
        cluster.network.register(first, cluster.servers[first])
        cluster.network.crash(leader)
        assert cluster.leader(among=[first, second])
        answered, outcomes = propose(cluster, first, payload(MINE, 3))
        assert answered.wait(20)
        assert outcomes[0].status == APPLIED
