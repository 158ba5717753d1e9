"""The leader's table of row locks in virtual time, and its claims on their way through real nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.raft.coordinator.lock_table import LEASE, ROW_LOCK_LIMIT, LockTable
from raftlog.raft.coordinator.messages import ClaimStatus
from tests.raft.coordinator.test_lock_table import MINE, OTHERS, claim, payload, report
from tests.raft.coordinator.test_write_lock import ask, propose
from tests.raft.server.cluster import Cluster


def rows(number, shared=(), exclusive=(), **more):
    named = [(("t", row), row in exclusive) for row in (*shared, *exclusive)]
    return claim(MINE, number, rows=tuple(named), **more)


def granted(table, now=0.0):
    table.expire(now)
    return [int.from_bytes(each.claim.key[16:], "big") for each in table.grant(7, now)]


def test_readers_share_a_row_and_nobody_overtakes_a_waiting_writer():
    table = LockTable()
    report(table, "b", rows(1, [5]), rows(2, [5]), rows(3, exclusive=[5]), rows(4, [5]), rows(5, exclusive=[6]))
    order = [granted(table)]
    for number in (1, 2, 3):
        table.appended([payload(MINE, number)])
        order.append(granted(table))
    assert order == [[1, 2, 5], [], [3], [4]]


def test_a_claim_gets_all_its_rows_at_once():
    table = LockTable()
    report(table, "b", rows(1, exclusive=[6]), rows(2, exclusive=[5, 6]), rows(3, exclusive=[6, 5]))
    assert granted(table) == [1]
    report(table, "b", rows(2, exclusive=[5, 6]), rows(3, exclusive=[6, 5]))
    assert granted(table) == [2]


def test_row_locks_are_independent_of_the_write_lock_and_hold_back_no_entry():
    table = LockTable()
    report(table, "b", rows(1, exclusive=[5]))
    assert (granted(table), table.holder) == ([1], None)
    assert not table.is_idle
    assert not table.holds_back(payload(OTHERS))


def test_a_stopped_holder_loses_its_lock_although_its_node_reports_it():
    table = LockTable()
    report(table, "b", rows(1, exclusive=[5]))
    report(table, "c", rows(2, exclusive=[5]))
    assert (granted(table), table.deadline) == ([1], ROW_LOCK_LIMIT)
    report(table, "b", rows(1, exclusive=[5], granted_at=7), now=ROW_LOCK_LIMIT / 2)
    assert (granted(table, ROW_LOCK_LIMIT / 2), granted(table, ROW_LOCK_LIMIT)) == ([], [2])
    report(table, "b", rows(1, exclusive=[5], granted_at=7), now=ROW_LOCK_LIMIT)
    assert list(table.requests) == [rows(2).key]


@pytest.mark.parametrize("is_disconnected", [False, True])
def test_the_claims_of_a_node_that_is_gone_end(is_disconnected):
    table = LockTable()
    report(table, "b", rows(1, exclusive=[5]), rows(2, exclusive=[5]))
    assert granted(table) == [1]
    now = 0.0 if is_disconnected else LEASE
    report(table, "c", rows(3, exclusive=[5]), now=now)
    if is_disconnected:
        table.node_lost("b", now)
    assert granted(table, now) == [3]


def test_on_any_node_the_next_holder_begins_with_the_entry_of_the_last_one_applied(monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.lock_table.ROW_LOCK_LIMIT", 600.0)
    monkeypatch.setattr("raftlog.raft.coordinator.claims.LEASE", 600.0)
    with Cluster(3) as cluster, ThreadPoolExecutor(1) as pool:
        table = cluster.servers[cluster.leader()].state.coordinator.locks
        holder = cluster.ids[0]
        assert ask(cluster, holder, rows(1, exclusive=[5])).status is ClaimStatus.HELD
        for number, node_id in enumerate([*cluster.ids[1:], holder], 2):
            wanted = rows(number, exclusive=[5])
            answer = pool.submit(ask, cluster, node_id, wanted)
            cluster.wait(lambda key=wanted.key: key in table.requests, "the claim has arrived")
            assert propose(cluster, node_id, payload(OTHERS, number))[0].wait(20)
            assert not answer.done()
            propose(cluster, holder, payload(MINE, number - 1))
            assert answer.result(20).status is ClaimStatus.HELD
            assert payload(MINE, number - 1) in cluster.machines[node_id].applied
            holder = node_id
