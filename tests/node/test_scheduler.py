"""The leader's scheduler starts each call that is due, in a cluster of three nodes."""

import datetime
import threading
import time

import pytest
import time_machine
from django.db import transaction
from django.db.models import F

import raftlog
from raftlog.client.node_log import log_for
from raftlog.commands.registry import registry
from raftlog.commands.scheduling import periodic, schedule_table, scheduled_states
from raftlog.commands.scheduling.schedule import cluster_time
from raftlog.commands.values import codec
from raftlog.exceptions.database import TransactionNotProposed
from raftlog.models import Schedule, ScheduledCall
from raftlog.node import metrics
from raftlog.node.worker import scheduler
from raftlog.raft.server.problems import WarningCode
from tests.apply.warehouse.commands import add_item, take
from tests.apply.warehouse.models import Item
from tests.backends.postgresql.transaction.beside import in_thread
from tests.commands.conftest import declare
from tests.waiting import wait_until

__all__ = ["declare"]
pytestmark = pytest.mark.slow

SOON = datetime.timedelta(seconds=0.2)
LATER = datetime.timedelta(days=1)


@pytest.fixture(autouse=True)
def only_when_woken(monkeypatch):
    monkeypatch.setattr(scheduler, "REFRESH_INTERVAL", 1e6)


def node_of(cluster, name):
    return cluster._nodes[name]._node


def test_an_earlier_call_from_a_follower_wakes_the_scheduler_and_a_waiting_one_costs_nothing(raft_cluster, monkeypatch):
    cluster = raft_cluster(nodes=3)
    with cluster.on(cluster.followers()[0]):
        add_item.using(run_after=LATER).schedule(name="later")
        add_item.using(run_after=SOON).schedule(name="soon")
        wait_until(Item.objects.filter(name="soon").exists)
    index = cluster.wait_applied()
    leader = node_of(cluster, cluster.leader())
    wait_until(lambda: not leader._scheduler._has_changed and leader._scheduler._next_time > 0)
    threading.Event().wait(0.1)
    queried = threading.Event()
    monkeypatch.setattr(schedule_table, "_waiting", lambda alias: queried.set())
    assert not queried.wait(0.3)
    assert cluster.wait_applied() == index


def test_a_single_voter_runs_the_calls_that_are_due_by_its_corrected_clock(raft_cluster):
    raft_cluster(nodes=1)
    add_item.using(run_after=LATER).schedule(name="later")
    with time_machine.travel(LATER):
        wait_until(Item.objects.exists)


def test_a_host_that_has_heard_from_no_leader_does_not_use_its_own_clock(raft_cluster, monkeypatch):
    cluster = raft_cluster(nodes=3)
    for name in "abc":
        cluster.kill(name)
    cluster.restart("a")
    with cluster.on("a"):
        monkeypatch.setattr(log_for("default").of_this_thread, "timeout", 0.1)
        with pytest.raises(TransactionNotProposed, match="the cluster's time"):
            add_item.using(run_after=SOON).schedule(name="soon")


def test_a_new_leader_runs_each_call_once(raft_cluster):
    cluster = raft_cluster(nodes=3)
    Item.objects.create(name="tea", stock=100)
    with transaction.atomic():
        for number in range(60):
            take.using(run_after=SOON * number / 30).schedule(name="tea", quantity=1)
    wait_until(lambda: Item.objects.get().stock < 100)
    killed = cluster.kill_leader()
    wait_until(lambda: not ScheduledCall.objects.exists())
    cluster.restart(killed)
    cluster.assert_equal()
    assert Item.objects.get().stock == 40


def test_overdue_calls_run_in_order_and_take_turns_with_a_caller(raft_cluster):
    raft_cluster(nodes=1)
    count = 10 * scheduler.MAX_QUEUED
    with transaction.atomic():
        for number in range(count):
            add_item.using(run_after=-SOON * number - LATER * number).schedule(name=str(number))
    add_item.propose(name="caller")
    wait_until(lambda: not ScheduledCall.objects.exists())
    names = list(Item.objects.order_by("pk").values_list("name", flat=True))
    assert names.index("caller") < count // 2
    names.remove("caller")
    assert names == [str(number) for number in reversed(range(count))]


def test_the_leader_reports_failed_calls_until_they_are_cancelled(raft_cluster):
    cluster = raft_cluster(nodes=1)
    leader = node_of(cluster, "a")
    with raftlog.actor(7):
        take.using(schedule_key="k").schedule(name="missing", quantity=1)
    wait_until(lambda: "1 scheduled call has failed" in str(leader.status().warnings))
    assert WarningCode.FAILED_CALLS in [each.code for each in leader.status().warnings]
    assert leader.counts()["failed_scheduled_calls"] == 1
    assert take.cancel("k")
    wait_until(lambda: not leader.status().warnings)
    [call] = raftlog.history()
    assert (call.command, call.scheduled, call.actor.user) == (take.name, True, "7")
    assert call.retry_at is None


def test_retries_are_reported_and_continue_under_a_new_leader(raft_cluster, monkeypatch):
    monkeypatch.setattr(schedule_table, "RETRY_PAUSES", (1, 3600))
    cluster = raft_cluster(nodes=3)
    schedule_table.store("default", "shop.new", codec.encode_command("shop.new", {}), 0, None, "")
    wait_until(lambda: ScheduledCall.objects.get().failed_attempts)
    cluster.kill_leader()
    wait_until(lambda: ScheduledCall.objects.get().failed_attempts == 2)
    leader = node_of(cluster, cluster.leader())
    wait_until(lambda: "1 scheduled call is being retried" in str(leader.status().warnings))
    assert leader.counts()["retrying_scheduled_calls"] == 1
    first, second = raftlog.history()
    assert first.retry_at <= second.time < second.retry_at


def test_a_call_that_waits_in_the_queue_is_reported_as_overdue(raft_cluster, monkeypatch, request):
    monkeypatch.setattr(scheduled_states, "OVERDUE_AFTER", 0.5)
    may_end = threading.Event()

    @raftlog.command(name="test.slow")
    def slow():
        assert may_end.wait(30)

    request.addfinalizer(lambda: registry.remove(slow))
    leader = node_of(raft_cluster(nodes=1), "a")
    slow.schedule()
    try:
        wait_until(lambda: "1 scheduled call is overdue" in str(leader.status().warnings))
        assert leader.counts()["overdue_scheduled_calls"] == 1
    finally:
        may_end.set()
    wait_until(lambda: not leader.counts()["overdue_scheduled_calls"])


def test_a_node_that_has_just_stopped_leading_counts_no_calls(raft_cluster):
    cluster = raft_cluster(nodes=3)
    assert node_of(cluster, cluster.followers()[0])._scheduler._update_counts() == float("inf")


@pytest.mark.long("integration")
def test_a_backlog_of_one_command_does_not_delay_the_due_call_of_another(raft_cluster):
    raft_cluster(nodes=1)
    count = 10 * scheduler.MAX_QUEUED
    Item.objects.create(name="tea", stock=count)
    with transaction.atomic():
        for _ in range(count):
            take.using(run_after=-LATER).schedule(name="tea", quantity=1)
        add_item.using(run_after=-SOON).schedule(name="milk")
    wait_until(lambda: not ScheduledCall.objects.exists())
    assert [call.command for call in raftlog.history()].index(add_item.name) < count // 2


@pytest.mark.long("integration")
def test_the_worker_overtakes_the_writers_that_wait_for_the_write_lock(raft_cluster):
    state = node_of(raft_cluster(nodes=1), "a").service.state

    @transaction.atomic
    def write(name):
        Item.objects.create(name=name)
        add_item.using(run_after=-SOON).schedule(name=f"call of {name}")
        wait_until(lambda: name == "last" or len(state.coordinator.locks.waiting) == 2)

    writers = []
    for name in ("first", "second", "last"):
        writers.append(in_thread(write, name))
        wait_until(lambda: len(writers) == 3 or len(state.coordinator.locks.requests) == len(writers))
    for writer in writers:
        writer.result(60)
    names = Item.objects.order_by("pk").values_list("name", flat=True)
    assert list(names[:3]) == ["first", "second", "call of first"]


def test_the_leader_runs_a_schedule_by_its_corrected_clock_and_says_if_it_is_held_back(raft_cluster, declare):
    command = declare(lambda: add_item(name=str(Item.objects.count())), cron="0 * * * *")
    leader = node_of(raft_cluster(nodes=1, schedules=[command]), "a")
    add_item.using(run_after=10 * LATER).schedule(name="wakes the scheduler")
    wait_until(Schedule.objects.exists)
    with time_machine.travel(LATER):
        wait_until(Item.objects.exists)
        assert [call.command for call in raftlog.history()] == [command.name]
        Schedule.objects.update(advanced_to=F("advanced_to") + 3_600_000_000)
        wait_until(lambda: WarningCode.SCHEDULE_HELD_BACK in [each.code for each in leader.status().warnings])
        assert f"--reset --schedule {command.name}" in str(leader.status().warnings)


def test_a_pause_lasts_through_a_failover_and_is_in_the_status(raft_cluster, declare):
    command = declare(lambda: None, cron="0 3 * * *")
    cluster = raft_cluster(nodes=3, schedules=[command])
    add_item.using(run_after=LATER).schedule(name="wakes the scheduler")
    wait_until(Schedule.objects.exists)
    periodic.pause(Schedule.objects.all(), cluster_time(), "ada")
    cluster.kill(cluster.leader())
    wait_until(lambda: node_of(cluster, cluster.leader()).status().paused_schedules == [command.name])
    assert not node_of(cluster, cluster.leader()).status().warnings


def test_the_metrics_keep_the_last_success_of_a_schedule_that_fails(raft_cluster, declare):
    errors = []

    def report() -> None:
        if errors:
            raise errors[0]

    command = declare(report, cron="0 3 29 2 *")
    node = node_of(raft_cluster(nodes=1, schedules=[command]), "a")

    def times():
        samples = [sample for family in metrics._of_schedules(node.status()) for sample in family.samples]
        return {sample.name.split("_")[2]: sample.value for sample in samples}

    wait_until(times)
    assert times().keys() == {"due"}
    periodic.run_now("default", command.name, cluster_time())
    wait_until(lambda: "last" in times())
    succeeded = times()
    assert succeeded["last"] == Schedule.objects.get().last_run_at / 1e6 < succeeded["due"]

    errors.append(ValueError())
    periodic.run_now("default", command.name, cluster_time())
    wait_until(lambda: times()["due"] <= cluster_time() / 1e6)
    assert times()["last"] == succeeded["last"]
    periodic.pause(Schedule.objects.all(), cluster_time(), "ada")
    wait_until(lambda: "due" not in times())


@pytest.mark.parametrize("action", ["pause", "reset", "run_now"])
def test_an_operators_action_waits_for_the_running_call(raft_cluster, declare, action):
    has_begun = threading.Event()

    def slow() -> None:
        has_begun.set()
        time.sleep(0.5)

    command = declare(slow, cron="0 3 * * *")
    raft_cluster(nodes=1, schedules=[command])
    add_item.using(run_after=LATER).schedule(name="wakes the scheduler")
    wait_until(Schedule.objects.exists)
    periodic.run_now("default", command.name, cluster_time())
    wait_until(has_begun.is_set)
    if action == "run_now":
        assert schedule_table.run_now(ScheduledCall.objects.filter(command=add_item.name), cluster_time()) == 1
    else:
        arguments = [cluster_time(), "ada"] if action == "pause" else []
        assert getattr(periodic, action)(Schedule.objects.all(), *arguments) == 1


def test_a_scheduled_call_does_not_make_the_leader_read_the_schedules_again(raft_cluster, declare, monkeypatch):
    command = declare(lambda: None, cron="0 3 29 2 *")
    leader = node_of(raft_cluster(nodes=1, schedules=[command]), "a")._scheduler
    wait_until(lambda: leader._schedule_states)
    # Recording the schedule causes a read, which is over once the scheduler has queued a later call.
    add_item.using(run_after=SOON).schedule(name="first")
    wait_until(Item.objects.exists)
    reads = []
    read_records = periodic.read_records
    monkeypatch.setattr(periodic, "read_records", lambda alias: reads.append(alias) or read_records(alias))
    add_item.using(run_after=SOON).schedule(name="soon")
    wait_until(Item.objects.filter(name="soon").exists)
    assert not reads
    periodic.pause(Schedule.objects.all(), cluster_time(), "ada")
    wait_until(lambda: leader._schedule_states == {command.name: "paused"})
