"""The cluster's write lock on its way from callers to the leader and back, and the proposals that it holds back."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from raftlog.raft.consensus.entries import COMMAND, KEY, TRANSACTION
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.coordinator.claims import Claims
from raftlog.raft.coordinator.coordinator import RESEND_INTERVAL, Coordinator
from raftlog.raft.coordinator.lock_table import HOLD_LIMIT, LockTable
from raftlog.raft.coordinator.messages import ClaimStatus, CoordinatorResponse
from raftlog.raft.server.ports import APPLIED, ForwardProposals
from raftlog.raft.server.proposals import RETRY_INTERVAL, Proposals
from tests.marks import exhaustive
from tests.raft.coordinator.claims import MINE, OTHERS, claim, payload, report
from tests.raft.server.cluster import ServerCluster
from tests.raft.server.fake_raft import FakeRaft

HELD, LOCKED, LOST, UNAVAILABLE, STOPPING = ClaimStatus


@pytest.fixture
def raft():
    raft = FakeRaft()
    raft.last_applied = 0
    return raft


@pytest.fixture
def short_lease(monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.claims.LEASE", 0.2)


# Proposals


@pytest.fixture
def proposals(raft):
    return Proposals(raft, LockTable(), lambda now: 0, max_waiting=5)


def grant(proposals):
    report(proposals._locks, "b", claim(MINE))
    proposals._locks.grant(1, 0.0)


def forwarded(*payloads, request_id=3):
    return ForwardProposals(2, "a", "b", request_id, list(payloads))


def test_entries_of_others_wait_for_the_holders_entry_and_keep_their_order(raft, proposals):
    raft.lead(2)
    grant(proposals)
    proposals.submit([([payload(OTHERS, 1)], 9.0, print)], 0.0)
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 2)), 0.1) is None
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 3), request_id=4), 0.2) is None
    assert proposals.append_held_back(0.3) == ([], [])
    assert raft.appended == []
    proposals.submit([([payload(MINE)], 9.0, print)], 0.4)
    responses, _ = proposals.append_held_back(0.4)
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
    assert proposals.append_held_back(0.2)[0][0].keys == [payload(OTHERS, 1)[KEY]]
    assert raft.appended == [payload(MINE), payload(OTHERS, 1)]


def test_forwarded_proposals_are_refused_if_too_many_are_held_back(raft, proposals, monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.lock_table.MAX_HELD", 1)
    raft.lead(2)
    grant(proposals)
    answer = proposals.propose_forwarded(forwarded(payload(OTHERS, 1), payload(OTHERS, 2)), 0.1)
    assert (answer.first_index, answer.reason) == (0, "overloaded")
    assert proposals.propose_forwarded(forwarded(payload(OTHERS, 1)), 0.1) is None


def test_transactions_that_are_held_back_for_too_long_are_refused(raft, proposals):
    raft.lead(2)
    grant(proposals)
    proposals.submit([([payload(OTHERS, 1)], 99.0, print)], 0.0)
    proposals.propose_forwarded(forwarded(payload(OTHERS, 2)), 0.0)
    [answer], [(_, [outcome])] = proposals.append_held_back(HOLD_LIMIT)
    assert b"WriteLockHeld" in outcome.result
    assert b"program m (node b) has held the write lock for 0.5 s" in outcome.result
    assert raft.appended == []
    assert (answer.first_index, answer.reason, answer.keys) == (0, "locked", [payload(OTHERS, 2)[KEY]])
    # The node that has forwarded the proposals:
    other = FakeRaft()
    other.node_id = "a"
    theirs = Proposals(other, LockTable(), lambda now: 0, max_waiting=5)
    other.follow("b", 2)
    theirs.submit([([payload(OTHERS, 1), payload(OTHERS, 2)], 9.0, print)], 0.0)
    message = theirs.take_forward("b", 0.0)
    [(_, [outcome])] = theirs.forward_answered(replace(answer, request_id=message.request_id), 0.1)
    assert outcome.key == payload(OTHERS, 2)[KEY]
    assert len(theirs) == 1  # the leader has appended the other proposal


def test_a_command_waits_for_the_lock_until_shortly_before_its_deadline_and_is_then_not_proposed(raft, proposals):
    raft.lead(2)
    grant(proposals)
    proposals.submit([([payload(OTHERS, 1, COMMAND)], 2.0, print)], 0.0)
    assert proposals.append_held_back(HOLD_LIMIT) == ([], [])
    assert proposals.expire(HOLD_LIMIT + RETRY_INTERVAL) == []
    _, [(_, [outcome])] = proposals.append_held_back(1.5)
    assert b"WriteLockHeld" in outcome.result


# Claims


def test_the_time_without_a_leader_does_not_count_as_waiting_for_a_holder(raft):
    raft.follow("a", 2)
    raft.commit_index = 0
    locks = Claims(raft)
    locks.claim(replace(claim(MINE, timeout=5.0), leader_timeout=10.0), print, bool, 0.0)
    raft.follow("c", 3)
    locks.leadership_changed(6.0)
    locks.receive(CoordinatorResponse(3, "c", raft.node_id, {}, {}, "another", 6.0, True), 6.1)
    assert locks.take_ready(10.9) == []
    [(_, answer)] = locks.take_ready(11.0)
    assert answer.status is LOCKED


@pytest.mark.parametrize(("index", "status"), [(7, HELD), (9, LOST)])
def test_a_holder_does_not_mistake_a_second_grant_for_its_own(raft, index, status):
    """A report from before the grant at entry 7 reaches the leader after the lock has lapsed."""
    raft.follow("a", 2)
    raft.commit_index = 0
    claims = Claims(raft)
    claims.claim(claim(MINE, granted_at=7), print, bool, 5.0)
    claims.receive(CoordinatorResponse(2, "a", "b", {claim(MINE).key: index}, {}, "it", 5.0, False), 5.1)
    [(_, answer)] = claims.take_ready(5.1)
    assert answer.status is status


class Behind:
    """A follower with a waiting claim. It has committed no entry until a test says so."""

    def __init__(self, raft):
        raft.follow("a", 2)
        raft.commit_index, raft.recovery_id, raft.incarnation = 0, 0, ""
        self.raft, self.locks = raft, Claims(raft)
        self.locks.claim(replace(claim(MINE, timeout=5.0), leader_timeout=10.0), print, bool, 0.0)

    def reports(self, now):
        """Whether the report at this time has the claim."""
        assert self.locks.take_ready(now) == []
        return bool(self.locks.to_send(now))

    def grant(self, index, sent_at, now):
        self.locks.receive(CoordinatorResponse(2, "a", "b", {claim(MINE).key: index}, {}, "it", sent_at, True), now)

    def apply(self, index):
        self.raft.commit_index = self.raft.last_applied = index


def test_a_node_that_cannot_apply_releases_the_lock_and_asks_no_more(raft):
    node = Behind(raft)
    assert node.reports(0.0)
    node.grant(7, 0.0, 0.1)
    assert [node.reports(now) for now in (1.0, 1.1, 5.0, 10.0)] == [True, False, False, False]
    [(_, answer)] = node.locks.take_ready(10.1)
    assert (answer.status, "has not applied entry 7" in answer.reason) == (UNAVAILABLE, True)
    node.locks.claim(replace(claim(MINE, 2), leader_timeout=10.0), print, bool, 60.0)
    assert not node.reports(60.0)


def test_a_node_that_has_caught_up_asks_again_and_ignores_the_grant_that_it_released(raft):
    node = Behind(raft)
    assert node.reports(0.0)
    node.grant(7, 0.0, 0.1)
    assert not node.reports(1.1)
    node.apply(7)
    assert node.reports(1.2)
    node.grant(7, 1.0, 1.3)  # delayed: the leader has given the lock to another node since
    assert node.locks.take_ready(1.3) == []
    node.grant(7, 1.2, 1.4)
    assert [answer.status for _, answer in node.locks.take_ready(1.4)] == [HELD]


def test_a_node_that_is_too_slow_twice_pauses(raft):
    node = Behind(raft)
    for index, now in ((7, 0.0), (9, 2.0)):
        assert node.reports(now)
        node.grant(index, now, now)
        assert not node.reports(now + 1.0)
        node.apply(index)
    assert [node.reports(now) for now in (3.5, 5.9, 6.0)] == [False, False, True]


@pytest.fixture
def queued(raft):
    """The coordinator of a follower that has sent one claim, which the leader has not granted."""
    raft.follow("a", 2)
    raft.commit_index, raft.log, raft.recovery_id, raft.incarnation = 0, None, 0, ""
    coordinator = Coordinator(raft, 1)
    coordinator.claims.claim(claim(MINE), print, bool, 0.0)
    assert len(coordinator.take_requests("a", 0.0)) == 1
    return coordinator


def test_a_claim_behind_another_one_of_its_node_is_sent_with_the_next_proposal_and_gets_no_response(queued):
    queued.claims.claim(claim(MINE, 2), print, bool, 0.0625)
    assert queued.take_requests("a", 0.0625) == []
    [request] = queued.take_requests("a", 0.1875, with_proposal=True)
    assert [each.waited for each in request.claims] == [0.1875, 0.125]
    assert queued.take_requests("a", 0.2, with_proposal=True) == []
    [repeated] = queued.take_requests("a", RESEND_INTERVAL)

    leading = FakeRaft()
    leading.node_id, leading.log = "a", Mock(last_index=7)
    leading.lead(2)
    leader = Coordinator(leading, 1)
    leader._leads = lambda request: False
    report(leader.locks, "c", claim(OTHERS))
    leader.locks.grant(7, 0.0)
    for each, responses in ((request, 0), (repeated, 1)):
        leader.receive_request(each, 0.3)
        assert len(leader.respond(0.3)[0]) == responses
        assert len(leader.locks.waiting) == 2


@pytest.mark.parametrize(
    "urgent",
    [claim(MINE, 2, timeout=0.1), claim(MINE, 2, granted_at=7)],
    ids=["short timeout", "renewal"],
)
def test_other_claims_are_sent_at_once(queued, urgent):
    queued.claims.claim(urgent, print, bool, 0.1)
    assert len(queued.take_requests("a", 0.1)) == 1


def test_a_claim_is_sent_at_once_if_the_earlier_one_has_been_granted_and_may_be_over(queued, raft):
    raft.commit_index = raft.last_applied = 7
    queued.receive_response(CoordinatorResponse(2, "a", "b", {claim(MINE).key: 7}, {}, "it", 0.0, True), 0.05)
    assert len(queued.claims.take_ready(0.05)) == 1
    queued.claims.claim(claim(MINE, 2), print, bool, 0.1)
    assert len(queued.take_requests("a", 0.1)) == 1


# Whole nodes with real threads


def ask(cluster, node_id, claimed):
    return cluster.servers[node_id].claim_write_lock(claimed)


def take(cluster, node_id, session, sequence=1):
    """Return the claim that renews the lock."""
    answer = ask(cluster, node_id, claim(session, sequence, timeout=20.0))
    assert answer.status is HELD
    return claim(session, sequence, granted_at=answer.index)


def propose(cluster, node_id, entry):
    answered, outcomes = threading.Event(), []

    def done(some):
        outcomes.extend(some)
        answered.set()

    cluster.servers[node_id].propose([entry], 20.0, done)
    return answered, outcomes


def test_on_any_node_the_holder_goes_first_and_others_follow(monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.lock_table.HOLD_LIMIT", 60.0)
    with ServerCluster(3) as cluster:
        for number, node_id in enumerate(cluster.ids, 1):
            cluster.leader()
            assert take(cluster, node_id, MINE, number)
            waiting = [propose(cluster, other, payload(OTHERS, 10 * number + n)) for n, other in enumerate(cluster.ids)]
            queue = cluster.servers[cluster.leader()].state.coordinator.locks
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
    with ServerCluster(3) as cluster:
        cluster.leader()
        for number in range(1, 13):
            node_id = cluster.ids[number % 3]
            assert take(cluster, node_id, MINE, number)
            seen = [entry for entry in cluster.machines[node_id].applied if entry[0] == TRANSACTION]
            assert len(seen) == number - 1
            propose(cluster, node_id, payload(MINE, number))


def test_a_waiter_gives_up_after_its_timeout_and_learns_who_holds_the_lock():
    with ServerCluster(3) as cluster:
        take(cluster, cluster.followers()[0], MINE)
        for number, node_id in enumerate(cluster.ids):
            answer = ask(cluster, node_id, claim(OTHERS, number, timeout=0.0))
            assert answer.status is LOCKED
            assert answer.reason.startswith("program m (node ")
        queue = cluster.servers[cluster.leader()].state.coordinator.locks
        cluster.wait(lambda: not queue.waiting, "the leader has heard that they gave up")


def test_a_holder_keeps_its_lock_through_a_change_of_leader_and_a_waiter_gets_it_afterwards():
    with ServerCluster(3) as cluster, ThreadPoolExecutor() as pool:
        leader, (first, second) = cluster.leader(), cluster.followers()
        mine = take(cluster, first, MINE)
        waiting = pool.submit(take, cluster, second, OTHERS)
        cluster.wait(lambda: cluster.servers[leader].state.coordinator.locks.waiting, "it waits")
        cluster.servers[leader].state.call_locked(lambda raft, now: raft.transfer_leadership(second, now))
        cluster.leader(among=[second])
        cluster.wait(lambda: cluster.servers[second].state.coordinator.locks.holder, "a holder")
        assert ask(cluster, first, mine).status is HELD
        assert not waiting.done()
        [outcome] = cluster.propose(first, [payload(MINE)])
        assert waiting.result().granted_at >= outcome.index


@pytest.mark.parametrize("count", [3, 5])
def test_a_grant_counts_as_a_confirmed_read_only_if_its_two_nodes_are_a_majority(count, monkeypatch):
    """The leader's lease is not a proof, because a write that changes nothing would then depend on a clock."""
    monkeypatch.setattr("tests.raft.server.cluster.RaftSettings", partial(RaftSettings, read_lease=True))
    with ServerCluster(count) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        cluster.wait(lambda: cluster.raft(leader).progress[follower].acked_round, "the follower has answered a round")
        for number, node_id in enumerate((follower, leader)):
            answer = ask(cluster, node_id, claim(MINE, number, timeout=20.0))
            assert answer.is_fresh == (count == 3 and node_id == follower)
            cluster.servers[node_id].release_write_lock(claim(MINE, number).key)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "has_written"), [(3, True), (3, False), *exhaustive((5, True))])
def test_a_grant_at_an_entry_that_is_newer_than_its_claim_needs_no_heartbeat_round(count, has_written):
    """The second claim is the leader's own or, with five nodes, one whose node forms no majority with the leader."""
    with ServerCluster(count) as cluster, ThreadPoolExecutor() as pool:
        leader, (first, second, *_) = cluster.leader(), cluster.followers()
        mine = take(cluster, first, MINE)
        waiting = pool.submit(ask, cluster, leader if count == 3 else second, claim(OTHERS, timeout=20.0))
        state = cluster.servers[leader].state
        cluster.wait(lambda: state.call_locked(lambda raft, now: state.coordinator.locks.waiting), "it waits")
        if has_written:
            cluster.propose(first, [payload(MINE)])
        else:
            cluster.servers[first].release_write_lock(mine.key)
        assert (waiting.result().status, waiting.result().is_fresh) == (HELD, has_written)
        assert cluster.raft(leader).leadership.read_round == 0


def test_every_renewal_that_waits_is_answered_when_the_lock_is_released():
    """The renewer and the holder's own thread can both be waiting."""
    with ServerCluster(3) as cluster:
        follower, answers = cluster.followers()[0], []
        cluster.isolate(follower)
        for _ in range(2):
            cluster.servers[follower].state.claim_write_lock(claim(MINE, granted_at=1), answers.append, bool)
        cluster.servers[follower].release_write_lock(claim(MINE).key)
        assert [answer.status for answer in answers] == [LOST, LOST]


def test_a_holder_that_is_cut_off_loses_its_lock_and_is_told(monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.lock_table.LEASE", 0.5)
    monkeypatch.setattr("raftlog.raft.coordinator.claims.CONFIRMED_FOR", 0.4)
    with ServerCluster(3) as cluster:
        first, second = cluster.followers()
        mine = take(cluster, first, MINE)
        cluster.isolate(first)
        take(cluster, second, OTHERS)
        assert ask(cluster, first, replace(mine, leader_timeout=0.05)).status is UNAVAILABLE
        cluster.network.cut([])
        assert ask(cluster, first, mine).status is LOST


@pytest.mark.usefixtures("short_lease")
def test_a_lock_that_is_not_renewed_lapses_and_resumes_unless_another_has_written():
    with ServerCluster(3) as cluster:
        first, second = cluster.followers()
        state, answers = cluster.servers[first].state, []

        def renew_and_lapse(claimed):
            state.claim_write_lock(claimed, answers.append, lambda: False)
            cluster.wait(lambda: not state.coordinator.claims.open, "the claim has ended")
            return answers.pop()

        mine = claim(MINE, granted_at=renew_and_lapse(claim(MINE)).index)
        assert renew_and_lapse(mine).status is HELD
        cluster.propose(second, cluster.payloads())
        assert renew_and_lapse(mine).status is LOST


@pytest.mark.usefixtures("short_lease")
def test_a_busy_holder_keeps_its_lock_without_renewals():
    with ServerCluster(3) as cluster:
        first, second = cluster.followers()
        take(cluster, first, MINE)  # a caller in the node's own process counts as busy
        assert ask(cluster, second, claim(OTHERS, timeout=0.6)).status is LOCKED


def test_a_stopping_node_lets_its_holder_commit_and_sends_other_callers_away(monkeypatch):
    monkeypatch.setattr("raftlog.raft.server.server.DRAIN_TIMEOUT", 20.0)
    with ServerCluster(3) as cluster, ThreadPoolExecutor() as pool:
        leader = cluster.leader()
        mine = take(cluster, leader, MINE)
        waiting = pool.submit(ask, cluster, leader, claim(OTHERS, timeout=20.0))
        stopped = pool.submit(cluster.servers[leader].stop, 60.0)
        assert waiting.result().status is STOPPING
        assert ask(cluster, leader, mine).status is HELD
        assert cluster.propose(leader, [payload(MINE)])[0].status == APPLIED
        assert stopped.result() == []
