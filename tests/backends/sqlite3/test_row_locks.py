"""Transactions lock the rows that they have conflicted on, instead of the database (rule: row locks)."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest
from django.db import transaction
from django.db.models import F

from raftlog import retry_on_conflict
from raftlog.apply.transactions.row_ids import ids_of
from raftlog.client import contention
from raftlog.client.effects import Effects
from raftlog.exceptions.database import TransactionConflict
from tests.apply.warehouse.models import Item
from tests.backends.sqlite3.test_pause import elsewhere
from tests.backends.test_transaction import cluster, things
from tests.waiting import wait_until

__all__ = ["cluster"]  # the fixture

HOT = ("thing", *ids_of([(1,)]))
EXCLUSIVE, SHARED = {HOT: True}, {HOT: False}


class Scene:
    """A host whose locks are noted in `locks`, and a rival that changes the rows 1 to 3 on another host."""

    def __init__(self, cluster):
        self.host, self.rival, _ = cluster.hosts
        self.things = things(self.host)
        for _ in range(3):
            self.things.create()
        self.locks = []
        self.while_waiting = []  # the rows that the rival changes before the next grant
        self.is_fresh = True
        self.host.lock_rows = self._lock_rows
        self.host.take_write_lock = lambda *arguments, **kind: self.locks.append("database")

    def _lock_rows(self, user, rows, timeout):
        assert not self.host.holds_locks
        self.locks.append(dict(rows))
        while self.while_waiting:
            self.change(self.while_waiting.pop())
        self.host.catch_up()
        self.held = Mock(is_fresh=self.is_fresh)
        return self.held

    def change(self, key):
        self.rival.catch_up()
        elsewhere(self.rival, f"UPDATE thing SET rank = rank + 100 WHERE id = {key}")

    def work(self, body):
        """Return a function that runs `body` with retries, and returns the locks. The first attempts conflict."""
        rivals = []

        @retry_on_conflict
        def attempt():
            with transaction.atomic(self.host.name):
                body()
                if rivals:
                    self.change(rivals.pop())

        def run(conflicts=0):
            self.locks.clear()
            rivals[:] = [1] * conflicts
            attempt()
            return self.locks

        return run

    def increment(self, key=1):
        self.things.filter(pk=key).update(rank=self.things.get(pk=key).rank + 1)

    def rank(self, key):
        return self.things.get(pk=key).rank


@pytest.fixture
def scene(cluster):
    yield Scene(cluster)
    cluster.assert_equal()


def test_a_retry_locks_the_row_and_so_do_first_attempts_for_a_while(scene, monkeypatch):
    keys = [1]
    run = scene.work(lambda: scene.increment(keys[-1]))
    assert run() == []
    assert run(conflicts=1) == [EXCLUSIVE]
    assert run() == [EXCLUSIVE]
    scene.held.release.assert_called_once()
    keys.append(2)
    assert run() == []
    keys.pop()
    monkeypatch.setattr(contention, "CONTESTED_FOR", 0.0)
    assert run() == []
    assert scene.rank(1) == 104


def test_a_third_attempt_takes_the_write_lock_after_its_rows(scene):
    assert scene.work(scene.increment)(conflicts=2) == [EXCLUSIVE, EXCLUSIVE, "database"]


def test_a_row_of_a_table_that_is_only_read_is_shared(scene):
    run = scene.work(lambda: scene.host.run("INSERT INTO plain VALUES (1, %s)", scene.rank(1)))
    assert run(conflicts=1) == [SHARED]
    assert run() == [SHARED]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("UPDATE thing SET rank = %s + 1 WHERE id = 2", {("thing", None): True}),
        ("INSERT INTO plain VALUES (1, %s)", None),
    ],
)
def test_a_scanned_table_is_locked_by_name_only_if_it_is_written_too(scene, sql, expected):
    run = scene.work(lambda: scene.host.run(sql, sum(each.rank for each in scene.things.all())))
    assert run(conflicts=1) == [expected or "database"]
    assert run() == ([expected] if expected else [])


def test_other_work_locks_a_contested_row_only_to_write_it(scene):
    scene.work(scene.increment)(conflicts=1)
    assert scene.work(lambda: scene.rank(1))() == []
    assert scene.work(lambda: scene.things.select_for_update().get(pk=1))() == [EXCLUSIVE]
    assert scene.work(lambda: scene.things.filter(pk=1).update(rank=0))() == [EXCLUSIVE]


def test_a_conflict_before_the_first_write_names_its_row_too(scene):
    def body():
        rank = scene.rank(1)
        if not rank:
            scene.change(1)
            scene.host.catch_up()
        scene.things.filter(pk=1).update(rank=rank + 1)

    assert scene.work(body)() == [EXCLUSIVE]


def test_a_single_statement_locks_its_row_when_it_is_run_again_and_the_next_time(scene):
    scene.change(1)
    for _ in range(2):
        scene.things.filter(pk=1).update(rank=F("rank") * 2 + 1)
    assert (scene.locks, scene.rank(1)) == ([EXCLUSIVE, EXCLUSIVE], 403)
    scene.things.filter(pk=1).update(rank=F("rank") * 1 + 0)  # it changes nothing, so certification cannot confirm it
    assert scene.locks[2:] == [EXCLUSIVE, EXCLUSIVE, "database"]


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize("changed", [1, 2])
def test_an_open_transaction_moves_to_the_previous_holders_state_unless_its_reads_changed(scene, has_written, changed):
    scene.work(scene.increment)(conflicts=1)
    scene.while_waiting = [changed]
    with Effects(), transaction.atomic(scene.host.name):
        scene.rank(2)
        if has_written:
            scene.increment(3)
        if changed == 2:
            with pytest.raises(TransactionConflict):
                scene.things.select_for_update().get(pk=1)
            transaction.set_rollback(True, scene.host.name)
        else:
            assert scene.things.select_for_update().get(pk=1).rank == 201
    assert scene.rank(3) == (has_written and changed == 1)


@pytest.mark.parametrize("is_fresh", [False, True])
def test_a_grant_from_a_certain_leader_replaces_the_read_round(scene, is_fresh):
    run = scene.work(scene.increment)
    run(conflicts=1)
    scene.is_fresh, scene.host.confirm_reads = is_fresh, Mock(return_value=float("inf"))
    run()
    assert scene.host.confirm_reads.called is not is_fresh


def test_a_transaction_continues_without_a_lock_that_it_cannot_get(scene):
    scene.host.lock_rows = lambda *arguments: None
    assert scene.work(scene.increment)(conflicts=1) == []
    assert scene.rank(1) == 101


def test_on_real_nodes_others_commit_while_a_retry_is_open_and_its_rival_waits(raft_cluster, monkeypatch):
    monkeypatch.setattr("raftlog.raft.coordinator.lock_table.ROW_LOCK_LIMIT", 600.0)
    monkeypatch.setattr("raftlog.raft.coordinator.claims.LEASE", 600.0)
    nodes = raft_cluster(nodes=3)
    hot, cold = Item.objects.create(name="hot").pk, Item.objects.create(name="cold").pk
    seen, has_read, may_commit = [], threading.Semaphore(0), threading.Semaphore(0)

    @retry_on_conflict
    @transaction.atomic
    def add(key, is_slow):
        item = Item.objects.select_for_update().get(pk=key)
        seen.append(item.stock)
        if is_slow:
            has_read.release()
            assert may_commit.acquire(timeout=60)
        Item.objects.filter(pk=key).update(stock=item.stock + 1)

    def add_on(node, key, is_slow=False):
        with nodes.on(node):
            add(key, is_slow)

    def claims():
        return nodes._node(nodes.leader()).server.state.coordinator.locks.requests

    with ThreadPoolExecutor(2) as pool:
        slow = pool.submit(add_on, "a", hot, True)
        assert has_read.acquire(timeout=60)
        add_on("b", hot)
        may_commit.release()
        assert has_read.acquire(timeout=60)  # the retry is open
        try:
            add_on("b", cold)
            rival = pool.submit(add_on, "c", hot)
            wait_until(lambda: len(claims()) == 2)
        finally:
            may_commit.release()
        slow.result(60)
        rival.result(60)
    assert seen == [0, 0, 1, 0, 2]
    assert [item.stock for item in Item.objects.order_by("pk")] == [3, 1]
