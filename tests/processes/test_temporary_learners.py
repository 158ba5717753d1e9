"""`raft run --temporary` on real processes (rule: temporary learners)."""

import json
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT, HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.processes
scenario = pytest.mark.long("scenarios")

SETTINGS = "tests.processes.shop_settings"
SHELL = [sys.executable, "-m", "django", "shell", "-v", "0", "-c"]
IMPORTS = """
import raftlog
from raftlog.contrib.locks import lock
from benchmarks.commands.shop.commands import buy
from benchmarks.commands.shop.models import Item
"""
JOB = f"""{IMPORTS}
item = Item.objects.create(pk=1, stock=10)
with lock("job"):
    buy.propose(item_id=item.pk, quantity=3)
print("stock", Item.objects.get(pk=1).stock)
raise SystemExit(7)
"""


@pytest.fixture(scope="module")
def voters(tmp_path_factory):
    with HostCluster(3, tmp_path_factory.mktemp("voters"), settings_module=SETTINGS) as cluster:
        cluster.begin("--run-syncdb")
        yield cluster


@pytest.fixture
def cluster(voters):
    voters.restart_stopped()
    yield voters
    for name in voters.nodes.keys() - set("abc"):
        host = voters.nodes.pop(name)
        host.stop()
        host.close()
    wait_for_learners(voters, 0)


def learners_of(cluster):
    return cluster.leader.status(TIMEOUT)["temporary_learners"]


def wait_for_learners(cluster, count):
    def reached(statuses):
        leaders = [each for each in statuses.values() if each and each["role"] == "leader"]
        learners = [each for leader in leaders for each in leader["temporary_learners"].values()]
        return bool(leaders) and len(learners) == count and not any(each["lag"] for each in learners)

    cluster.wait_for(reached, TIMEOUT, f"there are {count} temporary learners")


def start_learner(cluster, name):
    learner = cluster.new_temporary_learner(name)
    learner.start()
    wait_for_learners(cluster, 1)
    return learner


def test_a_job_joins_reads_locks_calls_a_command_and_leaves(cluster):
    job = cluster.new_temporary_learner("job", *SHELL, JOB)
    job.start()
    assert job.wait(TIMEOUT) == 7, job.output()
    del cluster.nodes["job"]
    assert "stock 7" in job.output(1000)
    wait_for_learners(cluster, 0)
    assert any(": it has stopped" in voter.output(1000) for voter in cluster)


@scenario
def test_a_learner_is_summarized_and_cannot_be_promoted(cluster):
    learner = start_learner(cluster, "worker")
    ((name, described),) = learners_of(cluster).items()
    for host in (cluster["a"], learner):
        assert "1 temporary learner: 1 up." in host.manage("raft", "status")
    assert 'raftlog_temporary_learners{state="up"} 1.0' in cluster["a"].manage("raft", "metrics")
    assert learner.shell("from raftlog.conf import load_settings; print(load_settings().leases)") == "False"
    for arguments in (["promote", name], ["add", name, described["address"]]):
        with pytest.raises(RaftlogError, match="is a temporary learner"):
            cluster["a"].manage("raft", *arguments)


@scenario
def test_a_killed_learner_is_removed_and_the_cluster_stays_healthy(cluster):
    learner = start_learner(cluster, "killed")
    (name,) = learners_of(cluster)
    learner.kill()
    report = json.loads(cluster["a"].manage("raft", "status", "--json"))
    assert (report["voters_up"], report["conditions"]) == (3, [])
    cluster.leader.kill()
    wait_for_learners(cluster, 0)

    def has_no_thread_for_it(statuses):
        threads = [item for each in statuses.values() if each for item in each["threads"].items()]
        return all(thread["doing"] == "ended" for title, thread in threads if name in title)

    cluster.wait_for(has_no_thread_for_it, TIMEOUT, "the voters have forgotten the learner")
    learner.start()
    wait_for_learners(cluster, 1)
    assert list(learners_of(cluster)) == [name]


@scenario
def test_the_history_on_a_learner_has_the_calls_from_before_its_start(cluster):
    cluster["a"].shell(f"{IMPORTS}buy.propose(item_id=Item.objects.create(pk=3, stock=1).pk, quantity=1)")
    code = f"{IMPORTS}print([call.position for call in raftlog.history()])"
    assert start_learner(cluster, "historian").shell(code) == cluster["a"].shell(code) != "[]"


@scenario
def test_a_learners_directory_founds_no_cluster_and_gets_advice_that_works(cluster):
    learner = start_learner(cluster, "stopped")
    learner.stop()
    for arguments in (["init", "--adopt"], ["restore", "backup", "--replace"], ["recover", "--execute"]):
        with pytest.raises(RaftlogError, match="Run this command on a permanent member"):
            learner.manage("raft", *arguments, "--noinput")
    (learner.settings.data_dir / "metadata").write_bytes(b"damaged")
    learner.start()
    assert learner.wait(TIMEOUT) == 1
    status = learner.manage("raft", "status")
    for advice in (learner.output(), status, learner.manage("raft", "recover", "--rejoin", "--move-aside=all")):
        assert "raft run --temporary" in advice
        assert "raft add" not in advice
        assert "raft replace" not in advice
    learner.start()
    wait_for_learners(cluster, 1)


@scenario
def test_a_learner_that_returns_joins_again_and_serves_nothing_stale(cluster):
    learner = start_learner(cluster, "frozen")
    code = f"{IMPORTS}for _ in range(2): print(Item.objects.filter(pk=2).exists()); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([*SHELL, code], env=learner.environment, **pipes) as reader:
        assert reader.stdout.readline() == "False\n"
        learner.pause()
        wait_for_learners(cluster, 0)
        cluster["a"].shell(f"{IMPORTS}Item.objects.create(pk=2, stock=1)")
        print(file=reader.stdin, flush=True)
        learner.resume()
        assert reader.communicate("\n", TIMEOUT)[0] == "True\n"


@scenario
def test_learners_that_start_together_share_a_snapshot(cluster):
    def made():
        return sum(cluster[name].status(TIMEOUT)["snapshots"]["since_start"]["make"]["done"] for name in "abc")

    cluster["a"].manage("raft", "transfer")  # a new leader has offered no snapshot yet
    before = made()
    for name in "xyz":
        cluster.new_temporary_learner(name).start()
    wait_for_learners(cluster, 3)
    assert made() == before + 1


@scenario
def test_a_learner_does_not_join_the_cluster_that_replaces_its_own(tmp_path):
    with HostCluster(1, tmp_path) as cluster:
        cluster.begin()
        learner = start_learner(cluster, "worker")
        cluster["a"].stop()
        shutil.rmtree(cluster["a"].directory)
        cluster["a"].start()
        assert learner.wait(TIMEOUT) == 3
        assert "which has been replaced" in learner.output()
        assert cluster["a"].status(TIMEOUT)["temporary_learners"] == {}


@scenario
@pytest.mark.parametrize("how", ["recover", "restore"])
def test_a_learner_and_its_program_exit_once_one_host_has_begun_a_new_cluster(tmp_path, how):
    with HostCluster(3, tmp_path) as cluster:
        cluster.begin()
        host, backup = cluster["a"], str(tmp_path / "backup.raftlog")
        host.manage("raft", "backup", backup)
        learner = cluster.new_temporary_learner("worker", "sleep", "600")
        learner.start()
        wait_until(lambda: "starting sleep" in learner.output(1000))
        for name in "abc":
            cluster[name].kill()
        if how == "recover":
            host.manage("raft", "recover", "--execute", "--noinput")
        else:
            for name in "abc":
                shutil.rmtree(cluster[name].directory)
            host.directory.mkdir()
            host.manage("raft", "restore", backup, "--noinput")
            cluster["b"].start()  # it waits to be added
        host.start()
        assert learner.wait(TIMEOUT) == 3
        assert "which has been replaced" in learner.output()


@scenario
@pytest.mark.parametrize("option", [["--learner"], []], ids=["learners", "voters"])
def test_simultaneous_additions_all_succeed(tmp_path, option):
    with HostCluster(1, tmp_path) as cluster:
        hosts = [cluster.new_node(name) for name in "def"]
        cluster.start()
        cluster.wait_for(lambda statuses: all(statuses.values()), TIMEOUT, "all nodes are up")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.manage("raft", "add", host.node_id, host.address, *option), hosts))
        assert sorted(cluster["a"].status(TIMEOUT)["members"]) == list("adef")
