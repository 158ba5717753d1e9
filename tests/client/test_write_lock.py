"""An app process takes the cluster's write lock for its next proposal, renews it, and releases it.

Rule: cluster's write lock.
"""

import os
import threading

import pytest
from django.db import connections, transaction

from raftlog.client import write_lock as cluster_write_locks
from raftlog.client.exceptions import TransactionNotProposed
from raftlog.client.node_log import log_for
from raftlog.consensus.entries import KEY, TRANSACTION, client_header
from raftlog.exceptions import NodeUnavailable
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

    def killed(key, *, is_schema_lock, timeout):
        raise NodeUnavailable("the node was killed")

    with monkeypatch.context() as patched:
        patched.setattr(node, "take_write_lock", killed)
        update()  # the transaction commits without the write lock
    update()
    last = client_header(node.proposed[-1])
    assert last.acknowledged_below == last.sequence


def test_a_schema_change_keeps_the_exclusive_lock_until_it_ends(node):
    with connections["default"].schema_editor() as editor:
        editor.execute("CREATE TABLE u (a integer)")
    update()
    (exclusive, ordinary), kinds = zip(*node.write_locks, strict=True)
    assert kinds == (True, False)
    assert exclusive != ordinary
    assert node.released == [exclusive]
    assert exclusive not in [payload[KEY] for payload in node.proposed]


def test_a_transaction_without_a_node_fails_at_its_commit(node):
    def unavailable(key, *, is_schema_lock, timeout):
        raise NodeUnavailable("the node is not there")

    node.take_write_lock = unavailable
    node.unavailable = True
    with pytest.raises(TransactionNotProposed, match="not there"):
        update()


def test_a_write_lock_is_renewed_while_it_is_held_and_the_renewer_ends(node, monkeypatch):
    monkeypatch.setattr(cluster_write_locks, "RENEWED_EVERY", 0.01)
    renewed = []
    node.renew_write_lock = lambda key, *, is_schema_lock: renewed.append((key, is_schema_lock))
    write_locks = log_for("default")._write_locks
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        wait_until(lambda: len(renewed) > 2)
    wait_until(lambda: write_locks._renewer is None)
    assert set(renewed) == {node.write_locks[0]}


def test_another_thread_of_the_process_proposes_under_its_own_sequence(node):
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        write_locks = log_for("default")._write_locks
        assert write_locks.of_this_thread() is not None
        found = []
        thread = threading.Thread(target=lambda: found.append(write_locks.of_this_thread()))
        thread.start()
        thread.join()
        assert found == [None]


def test_a_forked_child_does_not_release_its_parents_write_lock(node):
    with transaction.atomic():
        run("UPDATE t SET b = b + 1")
        held = log_for("default")._write_locks
        pid = os.fork()
        if not pid:
            try:
                mine = held.of_this_thread()
                connections["default"].local_transaction.cluster.release()
                os._exit(0 if mine is None and node.released == [] else 1)
            finally:
                os._exit(2)
        _, status = os.waitpid(pid, 0)
        assert os.waitstatus_to_exitcode(status) == 0
    assert keys_proposed(node)[-1] == node.write_locks[-1][0]
