"""No command stops a cluster: only its own call fails, whatever it does to the worker (rule: commands run once)."""

import json
import os
import signal
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog.node.worker.scheduler import CLOCK_MARGIN
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.shelf.holder import Application
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

SETTINGS = "tests.processes.errands.settings"
KEYS = {"sqlite": "integer", "postgresql": "serial"}


@pytest.fixture(scope="module", params=KEYS)
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("worker")
    with ExitStack() as stack:
        if request.param == "sqlite":
            made = HostCluster(3, directory, settings_module=SETTINGS)
        else:
            from tests.processes.postgresql_databases import (
                cluster_of,  # it needs psycopg
                node_databases,  # it needs psycopg
            )

            made = cluster_of(stack.enter_context(node_databases()), directory, SETTINGS)
        stack.enter_context(made).begin()
        for host in made:
            host.application = stack.enter_context(Application(host, "tests.processes.errands.application"))
        table = f"CREATE TABLE errand (id {KEYS[request.param]} PRIMARY KEY, name text, parent integer)"
        assert made["a"].application.run(f"run({table!r})") is None
        yield made
        assert len(made.running) == 3


def count(host, name):
    [[found]] = host.application.run(f"run('SELECT count(*) FROM errand WHERE name = %s', {name!r})")
    return found


def marks(cluster, name):
    """Return how often the hosts have left this mark."""
    paths = [host.settings.data_dir / name for host in cluster]
    return sum(len(path.read_text()) for path in paths if path.exists())


def release(cluster, name):
    for host in cluster:
        (host.settings.data_dir / f"release {name}").touch()


@pytest.mark.parametrize(
    ("way", "error"),
    [
        *((way, "CommandTimedOut") for way in ("loop", "sleep", "query", "catch", "raise another")),
        *((way, "CommandCrashed") for way in ("exit", "kill", "abort")),
        *((way, "CommandFailed") for way in ("memory", "generator")),
    ],
)
def test_a_call_that_misbehaves_fails_alone_and_the_others_take_effect_once(cluster, way, error):
    caller, other = cluster.followers[0], f"lambda: add.propose(name='beside {way}')"
    ends = caller.application.run(f"at_once({other}, {other}, lambda: misbehave.propose({way!r}), {other}, {other})")
    assert ends.pop(2) == error
    assert len({key for key in ends if isinstance(key, int)}) == 4
    assert [(count(host, way), count(host, f"beside {way}")) for host in cluster] == [(0, 4)] * 3
    assert marks(cluster, f"hook of {way}") == 0


@pytest.mark.parametrize(
    ("way", "error"), [("sleep", "CommandTimedOut"), ("kill", "CommandCrashed"), ("freeze", "CommandTimedOut")]
)
def test_a_scheduled_call_whose_worker_ends_is_retried(cluster, way, error):
    host = cluster.followers[0]
    assert host.application.run(f"misbehave_once.schedule({way!r})") is None
    wait_until(lambda: count(host, f"once {way}") == 1)
    assert host.application.run("run('SELECT id FROM raftlog_scheduledcall')") == []
    retried = [line for line in host.manage("raft", "log").splitlines() if "[to be retried]" in line]
    assert any(way in line and error in line for line in retried)


def test_a_node_stops_if_its_fork_server_is_killed(cluster):
    leader = cluster.leader
    _, fork_server = leader.application.run("process_ids.propose()")
    try:
        os.kill(fork_server, signal.SIGKILL)
        assert leader.wait(TIMEOUT) == 2
        assert "which starts command workers, has ended" in leader.log_file.read_text()
    finally:
        leader.kill()
        cluster.restart_stopped()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_no_worker_outlives_its_node_whatever_has_happened_to_the_fork_server(cluster, number):
    leader, caller = cluster.leader, cluster.followers[0]
    worker, fork_server = caller.application.run("process_ids.propose()")
    caller.application.send(f"wait_for.propose({number.name!r})")
    try:
        wait_until(lambda: marks(cluster, f"start of {number.name}"), "the command runs")
        leader.send_signal(signal.SIGSTOP)  # so that the node cannot end the worker
        os.kill(fork_server, number)
        leader.kill()
        wait_until(lambda: not Path(f"/proc/{worker}/exe").exists(), "the worker has ended")
    finally:
        release(cluster, number.name)
        leader.kill()
        cluster.restart_stopped()
        caller.application.answer()


def test_the_error_of_a_time_limit_names_the_limit_the_fix_and_the_line(cluster):
    leader = cluster.leader
    answer = cluster.followers[0].application.run("misbehave.propose('loop')")
    assert "time limit of 0.5 s" in answer["text"]
    assert "time_limit=" in answer["text"]
    assert "in loop" in answer["cause"]
    assert "in loop" in leader.log_file.read_text()


@pytest.mark.parametrize("way", ["fork", "terminate"])
def test_a_command_that_forks_takes_effect_once(cluster, way):
    assert cluster.leader.application.run(f"misbehave.propose({way!r})") is None
    assert count(cluster.leader, way) == 1


def test_an_alarm_ends_with_its_call(cluster):
    run = cluster.leader.application.run
    release(cluster, "alarm")
    worker = run("wait_for.propose('alarm')")
    assert run("misbehave.propose('alarm'), time.sleep(1.2), wait_for.propose('alarm')") == [None, None, worker]


def test_raft_activity_names_a_running_command_and_queries_do_not_wait_for_it(cluster):
    caller, other = cluster.followers
    caller.application.send("wait_for.propose('watched')")
    try:
        wait_until(lambda: marks(cluster, "start of watched"), "the command runs")
        (running,) = json.loads(other.manage("raft", "activity", "--json"))["commands"]
        assert (running["owner"], running["node_id"]) == ("errands.wait_for", cluster.leader.node_id)
        assert "errands.wait_for" in other.manage("raft", "activity")
        assert count(other, "watched") == count(cluster.leader, "watched") == 0
    finally:
        release(cluster, "watched")
        worker = caller.application.answer()
    assert worker != cluster.leader.process.pid


def test_a_hook_that_hangs_delays_nothing_and_survives_another_calls_time_limit(cluster):
    caller = cluster.followers[0]
    assert caller.application.run("add.propose(name='hanging', hangs=True)")
    assert caller.application.run("misbehave.propose('thread')")["error"] == "CommandTimedOut"
    assert caller.application.run("add.propose(name='after hanging')")
    wait_until(lambda: marks(cluster, "hook of after hanging"), "the later hook has run")
    assert (count(cluster.leader, "hanging"), marks(cluster, "hook of hanging")) == (1, 0)
    release(cluster, "hanging")
    wait_until(lambda: marks(cluster, "hook of hanging") == 1, "the hook has run")


def test_the_log_names_the_command_whose_hook_a_crash_has_ended(cluster):
    leader = cluster.leader
    assert leader.application.run("add.propose(name='crashed', hangs=True)")
    assert leader.application.run("misbehave.propose('exit')")["error"] == "CommandCrashed"
    wait_until(lambda: "hooks of the command 'errands.add' had not ended" in leader.log_file.read_text())


def start_waiting_for_hook(caller, name):
    caller.application.send(f"waiting_for_hooks(add, 1, name={name!r}, hangs=True)")

    def is_waiting():
        waits = json.loads(caller.manage("raft", "activity", "--json"))["waiting"]
        return any(each["event"] == "hooks" and each["node_id"] == caller.node_id for each in waits)

    wait_until(is_waiting, "the caller waits for its hook")


def test_callers_on_every_host_wait_for_their_hooks(cluster):
    for caller in (cluster.leader, cluster.followers[0]):
        name = f"awaited on {caller.node_id}"
        try:
            start_waiting_for_hook(caller, name)
        finally:
            release(cluster, name)
        assert len(caller.application.answer()) == marks(cluster, f"hook of {name}") == 1


def test_more_callers_may_wait_for_hooks_than_a_process_may_have_requests(cluster):
    assert len(set(cluster.followers[0].application.run("waiting_for_hooks(add, 300, name='many')"))) == 300


def test_a_caller_whose_node_dies_during_the_hooks_gets_its_result(cluster):
    caller = cluster.followers[1]
    try:
        start_waiting_for_hook(caller, "orphaned")
        caller.kill()
        [key] = caller.application.answer()
        assert isinstance(key, int)
    finally:
        release(cluster, "orphaned")
        cluster.restart_stopped()


def test_every_hook_runs_once_although_leadership_is_transferred(cluster):
    caller, stop = cluster["a"].application, "path_of('release transfers').exists()"
    caller.send(f"sum(bool(add.propose(name='transferred')) for _ in iter(lambda: {stop}, True))")
    try:
        for _ in range(2):
            cluster["b"].manage("raft", "transfer", cluster.followers[0].node_id)
    finally:
        release(cluster, "transfers")
        calls = caller.answer()
    assert count(cluster["a"], "transferred") == calls
    wait_until(lambda: marks(cluster, "hook of transferred") >= calls, "all hooks have run")
    assert marks(cluster, "hook of transferred") == calls


def test_a_node_that_is_asked_to_stop_finishes_its_hooks(cluster):
    leader, caller = cluster.leader, cluster.followers[0]
    assert caller.application.run("add.propose(name='stopping', hangs=True)")
    leader.send_signal(signal.SIGTERM)
    try:
        cluster.wait_for_leader(TIMEOUT, other_than=[leader.node_id])
        release(cluster, "stopping")
        assert leader.wait(TIMEOUT) == 0
        assert marks(cluster, "hook of stopping") == 1
    finally:
        leader.stop()
        cluster.restart_stopped()


def test_a_call_whose_leader_is_killed_runs_again_and_takes_effect_once_and_no_worker_is_left(cluster):
    leader, caller = cluster.leader, cluster.followers[0]
    release(cluster, "first")
    worker = caller.application.run("wait_for.propose('first')")
    caller.application.send("wait_for.propose('failover')")
    try:
        wait_until(lambda: marks(cluster, "start of failover") == 1, "the command runs")
        leader.process.kill()  # only the node, and not its children
        wait_until(lambda: marks(cluster, "start of failover") == 2, "it runs on the new leader")
        wait_until(lambda: not Path(f"/proc/{worker}/exe").exists(), "the old worker has ended")
    finally:
        release(cluster, "failover")
        leader.kill()
        cluster.restart_stopped()
    assert caller.application.answer() not in (worker, None)
    assert [count(host, "failover") for host in cluster] == [1] * 3
    wait_until(lambda: marks(cluster, "hook of failover") == 1, "its hook has run")


def restart_nodes_until(cluster, condition):
    def is_done():
        for host in cluster:
            if host.process.poll() is not None:
                host.kill()
                host.start()
        return condition()

    wait_until(is_done)
    cluster.restart_stopped()


def deaths_reported(cluster):
    return sum(host.log_file.read_text().count("died while running only this call") for host in cluster)


def test_a_proposed_call_ends_only_two_leaders_and_fails_alone(cluster):
    caller, before = cluster.leader.application, deaths_reported(cluster)  # its own node is the first to die
    other = "lambda: add.using(timeout=60).propose(name='beside fatal')"
    caller.send(f"at_once({other}, lambda: end_node.propose('fatal'), {other})")
    restart_nodes_until(cluster, lambda: deaths_reported(cluster) > before)
    assert caller.answer()[1] == "CommandCrashed"
    assert marks(cluster, "start of fatal") == 2
    assert [(count(host, "fatal"), count(host, "beside fatal")) for host in cluster] == [(0, 2)] * 3
    assert caller.run("run('SELECT term FROM raftlog_suspectcall')") == []
    assert "CommandCrashed" in cluster.leader.manage("raft", "log")


def test_a_proposed_call_ends_a_single_node_only_twice(tmp_path):
    with HostCluster(1, tmp_path, settings_module=SETTINGS) as single:
        single.begin()
        with Application(single["a"], "tests.processes.errands.application") as caller:
            assert caller.run("run('CREATE TABLE errand (id integer PRIMARY KEY, name text, parent integer)')") is None
            caller.send("end_node.propose('fatal')")
            restart_nodes_until(single, lambda: deaths_reported(single))
            assert "'errands.end_node'" in caller.answer()["text"]
        assert marks(single, "start of fatal") == 2


def test_a_scheduled_call_ends_only_two_leaders(cluster):
    caller, before = cluster.followers[0].application, deaths_reported(cluster)
    time.sleep(2 * CLOCK_MARGIN)  # a call that is due just after an earlier failover is suspect from the start
    caller.send("end_node.using(schedule_key='k').schedule('due')")
    restart_nodes_until(cluster, lambda: deaths_reported(cluster) > before)
    caller.answer()
    wait_until(lambda: caller.run("run('SELECT failed_attempts FROM raftlog_scheduledcall')") == [[1]])
    assert marks(cluster, "start of due") == 2
    assert caller.run("end_node.cancel('k')") is True


def test_a_call_that_stays_blocked_fails_before_its_deadline_and_names_the_blocker(cluster):
    caller, holder = (host.application for host in cluster.followers)
    if holder.run("connection.vendor") == "sqlite":
        pytest.skip("a group has the only write lock")
    [[pid]] = holder.run("atomic.__enter__() or run('LOCK errand') or run('SELECT pg_backend_pid()')")
    try:
        answer = caller.run("lock_errands.using(timeout=4).propose()")
        assert answer["error"] == "CommandBlocked"  # although each wait is longer than the time limit
        assert f"database process {pid}" in answer["text"]
        assert f"blocked by database process {pid}" in cluster.leader.manage("raft", "status", "--json")
        assert holder.run("run('SELECT 1')") == [[1]]
    finally:
        holder.run("atomic.__exit__(None, None, None)")
    assert caller.run("lock_errands.propose()") is None
