"""Lock owners on the nodes of a cluster with real threads, and on a test database's inline log."""

import gc
import math
import re
from concurrent.futures import Future, ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from raftlog.client.exceptions import LocksLost, TransactionNotProposed
from raftlog.client.lock_owner import LockOwner
from raftlog.client.transaction_log import InlineLog
from raftlog.cluster.status import write_lock_sentence
from raftlog.consensus.entries import COMMAND, KEY, TRANSACTION, client_payload
from raftlog.exceptions import WriteLockHeld
from raftlog.node.status import node_status
from raftlog.runtime.lock_modes import Lock, LockMode, LockStatus
from raftlog.runtime.ports import APPLIED, NOT_PROPOSED
from raftlog.state_machine.transactions.write_set import FORMAT, WriteSet, encode_write_set, locking_of
from tests.runtime.cluster import SESSION, Cluster

GRANTED, STALE, BUSY, DEADLOCK = list(LockStatus)[:4]
ROW, OTHER_ROW = Lock("item", "1", LockMode.EXCLUSIVE), Lock("item", "2", LockMode.EXCLUSIVE)
ADVISORY = Lock("", "key 7", LockMode.EXCLUSIVE)
TABLE = Lock("item", "", LockMode.ACCESS_EXCLUSIVE)
LATEST = 1 << 60  # a base after every change


class Nodes(Cluster):
    def __exit__(self, *exc_info):
        for server in self.servers.values():  # or it would wait for its holders
            server.state.call_locked(lambda raft, now, server=server: server.state.locks.owners.clear())
        super().__exit__(*exc_info)

    def make(self, node_id):
        super().make(node_id)
        self.servers[node_id].state.proposals.locks.locking_of = locking_of

    def owner(self, node_id, timeout=20.0):
        host = SimpleNamespace(request_locks=lambda request: self.servers[node_id].request_locks(request))
        return LockOwner(lambda: (host, SESSION), timeout)

    def holder(self, node_id, *locks):
        owner = self.owner(node_id)
        assert owner.wait(locks, 20.0).status is GRANTED
        return owner

    def entry(self, owner, needs=(), base=LATEST, keeps=()):
        self.sequence += 1
        body = encode_write_set(write_set(owner.locking(needs, base, keeps)))
        return client_payload(TRANSACTION, SESSION, self.sequence, 0, body)

    def commit(self, node_id, owner, needs=(), base=LATEST, keeps=()):
        [outcome] = self.propose(node_id, [self.entry(owner, needs, base, keeps)])
        if outcome.status == APPLIED:
            owner.ended(keeps)
        return outcome

    def table(self):
        return self.servers[self.leader()].state.proposals.locks.table

    def hand_over(self, to):
        self.servers[self.leader()].state.call_locked(lambda raft, now: raft.transfer_leadership(to, now))
        self.leader(among=[to])

    def restart(self, node_id):
        self.network.crash(node_id)
        self.servers[node_id].stop(1.0)
        self.make(node_id)
        self.servers[node_id].start()
        self.network.register(node_id, self.servers[node_id])


def write_set(locking):
    return WriteSet(FORMAT, 0, 0, [], [], [], [], locking=locking)


@pytest.fixture
def nodes():
    with Nodes(3) as nodes:
        nodes.leader()
        yield nodes


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as pool:
        yield pool


def test_on_any_two_nodes_a_waiter_gets_the_lock_with_the_holders_entry_applied(nodes, pool):
    for first in nodes.ids:
        for second in nodes.ids:
            holder, waiter = nodes.holder(first, ROW), nodes.owner(second)
            answer = waiter.try_lock([OTHER_ROW, ROW], LATEST, queue=True)
            assert (answer.status, answer.busy, waiter.held) == (BUSY, [ROW], {OTHER_ROW})
            assert f"(node {first}) blocks the lock EXCLUSIVE on 1 of item" in answer.reason
            waiting = pool.submit(waiter.wait, [OTHER_ROW, ROW], 20.0)
            index = nodes.commit(first, holder).index
            assert waiting.result().status is GRANTED
            assert nodes.machines[second].last_applied >= index
            waiter.release([ROW, OTHER_ROW])
    nodes.wait(lambda: not nodes.table().owners, "the leader has forgotten them")
    assert not any(server.state.locks.owners for server in nodes.servers.values())


def test_a_lock_is_stale_only_if_it_has_changed_after_the_base(nodes):
    first, second = nodes.followers()
    index = nodes.commit(first, nodes.holder(first, ROW)).index
    owner = nodes.owner(second)
    assert owner.try_lock([OTHER_ROW], index - 1, queue=True).status is GRANTED
    assert owner.try_lock([ROW], index - 1, queue=True).status is STALE
    assert owner.wait([ROW], 20.0).status is GRANTED
    assert nodes.machines[second].last_applied >= index
    assert owner.try_lock([ROW], index, queue=True).status is GRANTED


def test_without_queueing_the_free_locks_are_taken(nodes):
    holder, owner = nodes.holder("a", ROW), nodes.owner("b")
    assert owner.try_lock([ROW, OTHER_ROW], LATEST, queue=False)[:2] == (BUSY, [ROW])
    holder.forget()
    assert nodes.holder("c", ROW)
    assert owner.held == {OTHER_ROW}


def test_a_cancelled_request_gives_back_what_it_got_meanwhile(nodes):
    holder, owner = nodes.holder("a", ROW), nodes.holder("b", OTHER_ROW)
    assert owner.wait([ROW], 0.0).status is BUSY
    holder.release([ROW])
    owner.cancel()
    assert nodes.owner("c").try_lock([ROW, OTHER_ROW], LATEST, queue=False).busy == [OTHER_ROW]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_an_entry_is_refused_if_what_it_needs_is_held_or_has_changed(nodes, role):
    node_id = nodes.leader() if role == "leader" else nodes.followers()[0]
    holder, owner = nodes.holder("a", ROW), nodes.owner(node_id)
    entries = [nodes.entry(owner, [lock]) for lock in (ROW, OTHER_ROW, OTHER_ROW)]
    refused, applied, twin = nodes.propose(node_id, entries)
    assert (refused.status, applied.status, twin.status) == (NOT_PROPOSED, APPLIED, NOT_PROPOSED)
    assert b"WriteLockHeld" in refused.result
    index = nodes.commit("a", holder).index
    assert nodes.commit(node_id, owner, [ROW], index - 1).status == NOT_PROPOSED
    assert nodes.commit(node_id, owner, [ROW], index).status == APPLIED


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_an_entry_that_may_be_in_the_log_is_never_refused(nodes, role):
    node_id = nodes.leader() if role == "leader" else nodes.followers()[0]
    entry, answer = nodes.entry(nodes.owner(node_id), [ROW], base=0), Future()
    holder = nodes.holder("a", ROW)
    nodes.servers[node_id].propose_here([([entry], 20.0, answer.set_result)], [entry[KEY]])
    assert answer.result(20)[0].status == APPLIED
    assert holder.held


def test_an_entry_ends_all_locks_but_those_that_it_keeps(nodes):
    holder = nodes.holder("b", ROW, ADVISORY)
    nodes.commit("b", holder, keeps=[ADVISORY])
    assert holder.held == {ADVISORY}
    nodes.hand_over(nodes.followers()[0])
    assert nodes.owner("c").try_lock([ROW, ADVISORY], LATEST, queue=False).busy == [ADVISORY]


def test_a_table_lock_holds_back_commands_except_those_of_a_process_that_it_spares(nodes):
    holder, answer = nodes.owner("b"), Future()
    holder.spares_process = True
    assert holder.wait([TABLE], 20.0).status is GRANTED
    nodes.servers["c"].propose([client_payload(COMMAND, b"another session.", 1, 0, b"x")], 20.0, answer.set_result)
    assert nodes.propose("c", nodes.payloads())[0].status == APPLIED
    assert not answer.done()
    holder.forget()
    assert answer.result(20)[0].status == APPLIED


def test_a_holder_and_a_waiter_survive_a_change_of_leader(nodes, pool):
    first, second = nodes.followers()
    holder, waiter = nodes.holder(first, ROW, ADVISORY), nodes.owner(second)
    assert waiter.try_lock([ADVISORY, ROW], LATEST, queue=True).status is BUSY
    waiting = pool.submit(waiter.wait, [ADVISORY, ROW], 60.0)
    nodes.hand_over(second)
    nodes.wait(lambda: any(each.awaited for each in list(nodes.table().owners.values())), "it is queued again")
    holder.check()
    assert not waiting.done()
    nodes.commit(first, holder)
    assert waiting.result().status is GRANTED


def test_a_deposed_leaders_holder_knows_of_its_loss_before_another_gets_the_lock(nodes):
    deposed, others = nodes.leader(), nodes.followers()
    holder = nodes.holder(deposed, ADVISORY)
    holder._timeout = 0.2
    nodes.isolate(deposed)
    with pytest.raises(TransactionNotProposed, match="no leader has answered"):
        nodes.owner(deposed, timeout=0.2).try_lock([ROW], LATEST, queue=True)
    successor = nodes.holder(others[0], ADVISORY)
    with pytest.raises(LocksLost):
        holder.check()
    successor.check()


def test_a_holder_that_was_cut_off_is_told_of_its_loss_even_if_the_lock_is_free_again(nodes):
    first, second = nodes.followers()
    holder = nodes.holder(first, ROW)
    nodes.isolate(first)
    nodes.holder(second, ROW).forget()
    nodes.network.cut([])
    with pytest.raises(LocksLost, match="could not reach the leader"):
        holder.check()
    holder.forget()
    assert holder.wait([ROW], 20.0).status is GRANTED


def test_locks_survive_a_restart_of_their_node(nodes):
    first, second = nodes.followers()
    holder = nodes.holder(first, ADVISORY)
    nodes.restart(first)
    nodes.wait(lambda: nodes.servers[first].state.locks.owners, "the keeper thread has reclaimed it")
    assert holder.wait([ROW], 20.0).status is GRANTED
    assert nodes.owner(second).try_lock([ADVISORY, ROW], LATEST, queue=False).busy == [ADVISORY, ROW]


def test_a_lock_that_was_granted_again_between_two_restarts_cannot_be_reclaimed(nodes):
    leader, (first, second) = nodes.leader(), nodes.followers()
    holder = nodes.holder(first, ADVISORY)
    with holder._own.mutex:  # its process is stopped
        holder._own.valid_until = math.inf  # however long the rest takes
        nodes.restart(first)
        nodes.hand_over(second)
        successor = nodes.holder(second, ADVISORY)
        nodes.restart(first)
        nodes.hand_over(leader)
    with pytest.raises(LocksLost):
        holder.check()
    successor.check()


def test_a_claim_that_expires_on_its_way_to_a_restarted_node_is_a_loss(monkeypatch):
    now, owner = [0.0], InlineLog().lock_owner()
    monkeypatch.setattr("raftlog.client.lock_owner.clock", SimpleNamespace(monotonic=lambda: now[0]))
    assert owner.try_lock([ADVISORY], LATEST, queue=False).status is GRANTED
    tenure, ask = owner._own, owner._own.service.request_locks
    with tenure.mutex:
        tenure.service = SimpleNamespace(request_locks=lambda request: now.insert(0, 60.0) or ask(request))
        tenure.must_reclaim = True
        tenure.ask()
    with pytest.raises(LocksLost, match="lease ran out"):
        owner.check()
    owner.forget()


def test_locks_survive_an_election_that_takes_longer_than_the_shortest_lease(monkeypatch):
    monkeypatch.setattr("raftlog.runtime.lock_leader.KEPT_FOR", 200)
    with Nodes(3) as nodes:
        leader, (first, second) = nodes.leader(), nodes.followers()
        holder = nodes.holder(first, ROW, ADVISORY)
        nodes.network.cut([(leader, first), (leader, second), (first, second)])
        nodes.wait(lambda: not (nodes.leaders() or nodes.raft(first).leader_id), "nobody leads")
        state = nodes.servers[first].state
        with state.monitor:
            state.locks._confirmed_at -= 10
            state.locks._kept_until -= 10
        nodes.isolate(leader)
        nodes.leader(among=[first, second])
        assert holder.wait([OTHER_ROW], 20.0).status is GRANTED
        holder.forget()


def test_locks_end_with_the_connection_of_their_process_or_with_their_owner(nodes):
    holder = nodes.holder("a", ROW)
    state = nodes.servers["a"].state
    state.call_locked(lambda raft, now: state.locks.client_gone(None, now))
    successor = nodes.holder("b", ROW)
    with pytest.raises(LocksLost):
        holder.wait([OTHER_ROW], 20.0)
    holder.forget()
    del successor
    gc.collect()
    assert nodes.holder("c", ROW, OTHER_ROW)


def test_the_owner_that_looks_for_a_deadlock_across_hosts_is_its_victim(nodes):
    first, second = nodes.holder("a", ROW), nodes.holder("b", OTHER_ROW)
    assert first.wait([OTHER_ROW], 0.0).status is BUSY
    assert second.wait([ROW], 0.0).status is BUSY
    answer = second.wait([ROW], 20.0)
    assert answer.status is DEADLOCK
    assert "(node a) waits for EXCLUSIVE on 2 of item" in answer.reason
    second.forget()
    assert first.wait([OTHER_ROW], 20.0).status is GRANTED


def test_the_status_names_holders_and_waiters(nodes):
    holder, waiter = nodes.holder("a", ROW, ADVISORY), nodes.owner("b")
    assert waiter.wait([ROW], 0.0).status is BUSY
    sentence = write_lock_sentence(node_status(nodes.servers[nodes.leader()]))
    assert "(node a) holds EXCLUSIVE on key 7. " in sentence
    assert re.search(r"\(node b\) waits for EXCLUSIVE on 1 of item behind .* \(node a\)\.$", sentence)
    holder.forget(), waiter.forget()
    assert not write_lock_sentence(node_status(nodes.servers[nodes.leader()]))


def test_a_forked_child_leaves_its_parents_locks_alone(nodes, monkeypatch):
    holder = nodes.holder("a", ROW)
    monkeypatch.setattr("raftlog.client.lock_owner._keeper.process", b"another process.")
    assert not holder.held
    holder.forget()
    assert holder.try_lock([ROW], LATEST, queue=False).status is BUSY


def test_an_inline_log_has_the_same_locks(pool):
    log = InlineLog()
    applier = SimpleNamespace(applied_index=4, apply_alone=lambda index, body: "applied")
    holder, waiter = log.lock_owner(), log.lock_owner()
    assert holder.try_lock([ROW, ADVISORY], 0, queue=True).status is GRANTED
    with pytest.raises(WriteLockHeld):
        log.commit(write_set(waiter.locking([ROW], 4, ())), b"", applier, None)
    assert waiter.try_lock([ROW], 4, queue=True).status is BUSY
    waiting = pool.submit(waiter.wait, [ROW], math.inf)
    assert log.commit(write_set(holder.locking([OTHER_ROW], 4, [ADVISORY])), b"", applier, None) == "applied"
    holder.ended([ADVISORY])
    assert waiting.result().status is GRANTED
    assert waiter.try_lock([OTHER_ROW], 4, queue=True).status is STALE
    assert waiter.try_lock([ADVISORY], 5, queue=False).status is BUSY
