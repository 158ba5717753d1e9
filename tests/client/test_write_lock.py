"""An app process takes the cluster's write lock for its next proposal, renews it, and releases it.

Rule: cluster's write lock.
"""

import gc
import os
import threading

import pytest
from django.db import connections, transaction

from raftlog.apply.metadata.sessions import SESSION_TTL
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.client import propose
from raftlog.client import write_lock as cluster_write_locks
from raftlog.client.node_log import log_for
from raftlog.exceptions.database import TransactionNotProposed, WriteLockLost
from raftlog.raft.consensus.entries import KEY, TRANSACTION, client_header
from raftlog.raft.coordinator.messages import ClaimAnswer, ClaimStatus
from tests.client.one_node import one_node, sqlite_settings
from tests.waiting import wait_until


@pytest.fixture
def node(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), one_node(sqlite_settings(tmp_path)) as made:
        run("CREATE TABLE t (a integer PRIMARY KEY, b integer)")
        run("INSERT INTO t VALUES (1, 1)")
        made.write_locks.clear()
        made.released.clear()
        yield made


def run(sql):
    with connections["default"].cursor() as cursor:
        cursor.execute(sql)


def update():
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")


def keys_proposed(node):
    return [payload[KEY] for payload in node.proposed if payload[0] == TRANSACTION]


def test_a_transaction_is_proposed_under_the_sequence_of_its_write_lock(node):
    update()
    [(key, is_exclusive)] = node.write_locks
    assert not is_exclusive
    assert keys_proposed(node)[-1] == key
    assert node.released == []  # the leader releases the lock when it appends the entry


def test_an_unused_write_lock_is_released(node):
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        transaction.set_rollback(True)
    node.refuse = lambda payloads: "Overloaded"
    with pytest.raises(TransactionNotProposed):
        update()
    node.refuse = lambda payloads: ""
    assert node.released == [key for key, _ in node.write_locks]
    assert len(node.released) == 2
    before = len(keys_proposed(node))
    update()
    assert len(keys_proposed(node)) == before + 1  # the session continues after the unused sequence number


def test_a_write_lock_without_an_answer_leaves_no_sequence_waiting(node, monkeypatch):
    """The session gives the sequence number back. If it kept the number, later proposals would end in Overloaded."""
    with monkeypatch.context() as patched:
        patched.setattr(node, "claim_write_lock", lambda claim: ClaimAnswer(ClaimStatus.UNAVAILABLE, 0, "no leader"))
        with pytest.raises(TransactionNotProposed, match="no leader"):
            update()
    update()
    last = client_header(node.proposed[-1])
    assert last.acknowledged_below == last.sequence


def test_a_process_that_has_been_idle_for_days_takes_the_lock_in_a_new_session(node):
    """The log would refuse the entry of the old one, and the lock would end with it."""
    node.log_time += 2 * SESSION_TTL
    propose.current_session().used_at -= 2 * SESSION_TTL / 1e6
    update()
    assert keys_proposed(node)[-1] == node.write_locks[0][0]


def test_a_schema_change_keeps_the_exclusive_lock_until_it_ends(node):
    with connections["default"].schema_editor() as editor:
        editor.execute("CREATE TABLE u (a integer)")
    update()
    (exclusive, ordinary), kinds = zip(*node.write_locks, strict=True)
    assert kinds == (True, False)
    assert exclusive != ordinary
    assert node.released == [exclusive]
    assert exclusive not in [payload[KEY] for payload in node.proposed]


def test_a_transaction_waits_for_a_node_that_restarts_but_not_for_ever(node, monkeypatch):
    claim, answers = node.claim_write_lock, [ClaimAnswer(ClaimStatus.STOPPING)] * 2
    monkeypatch.setattr(node, "claim_write_lock", lambda each: answers.pop() if answers else claim(each))
    update()
    monkeypatch.setattr(log_for("default"), "timeout", 0.1)
    answers += [ClaimAnswer(ClaimStatus.STOPPING)] * 1000
    with pytest.raises(TransactionNotProposed, match="the node is stopping"):
        update()


def test_the_time_without_a_node_does_not_count_as_waiting_for_a_holder(node, monkeypatch):
    claim, timeouts = node.claim_write_lock, []

    def restarting(each):
        timeouts.append(each.timeout)
        return ClaimAnswer(ClaimStatus.STOPPING) if len(timeouts) == 1 else claim(each)

    monkeypatch.setattr(node, "claim_write_lock", restarting)
    update()
    assert timeouts[1] == timeouts[0] > 0


def test_a_write_lock_is_renewed_while_it_is_held_and_the_renewer_ends(node, monkeypatch):
    monkeypatch.setattr(cluster_write_locks, "RENEWED_EVERY", 0.01)
    claim, claims = node.claim_write_lock, []
    node.claim_write_lock = lambda each: claims.append(each) or claim(each)
    write_locks = log_for("default")._write_locks
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        wait_until(lambda: len(claims) > 3)
    wait_until(lambda: write_locks._renewer is None)
    assert {(each.key, each.granted_at) for each in claims[1:]} == {(claims[0].key, 1)}


@pytest.mark.parametrize("is_noticed_by_renewer", [False, True])
@pytest.mark.parametrize("then", ["SELECT 1", ""], ids=["statement", "commit"])
def test_a_lost_lock_frees_the_host_and_fails_the_next_statement(node, monkeypatch, is_noticed_by_renewer, then):
    monkeypatch.setattr(cluster_write_locks, "RENEWED_EVERY" if is_noticed_by_renewer else "TRUSTED_FOR", 0.0)
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.HOLD_LIMIT", 0.0)
    before = len(node.proposed)
    with pytest.raises(WriteLockLost, match="another has it"), transaction.atomic():  # noqa: PT012 (one block)
        run("UPDATE t SET b = b + 1")
        node.claim_write_lock = lambda claim: ClaimAnswer(ClaimStatus.LOST, 0, "another has it")
        local = connections["default"].local_transaction
        wait_until(lambda: not (is_noticed_by_renewer and local.write_lock.held))
        if then:
            run(then)
            pytest.fail("the statement has run")
    assert len(node.proposed) == before


def test_a_lock_that_is_lost_during_the_commit_is_named_as_the_cause_of_the_conflict(node, monkeypatch):
    overtaken = ApplyResult(ApplyStatus.CONFLICT, "table t has changed")
    monkeypatch.setattr(log_for("default"), "commit", lambda *entry: overtaken)
    with pytest.raises(WriteLockLost, match="table t has changed"):
        update()


def test_the_write_lock_of_a_connection_that_nobody_closed_is_released(node, monkeypatch):
    monkeypatch.setattr(
        "raftlog.backends.sqlite3.optimistic.hold_limit.HOLD_LIMIT", 0.0
    )  # the watchdog lets go of it then

    def work():
        with connections["default"].copy().cursor() as cursor:
            cursor.execute("BEGIN IMMEDIATE")

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    wait_until(lambda: gc.collect() is not None and node.released == [node.write_locks[0][0]])
    update()


def test_a_forked_child_does_not_release_its_parents_write_lock(node):
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        pid = os.fork()
        if not pid:
            try:
                connections["default"].local_transaction.cluster_lock.release()
                os._exit(0 if node.released == [] else 1)
            finally:
                os._exit(2)
        _, status = os.waitpid(pid, 0)
        assert os.waitstatus_to_exitcode(status) == 0
    assert keys_proposed(node)[-1] == node.write_locks[-1][0]
