"""A deployment deletes DATA_DIR on every host. The nodes stop, and the advice keeps the newest rows."""

import json
import re
import shutil

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT, HostCluster
from tests.marks import ENGINES
from tests.processes.postgresql_hosts import PostgresqlCluster

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

SHOP = "from benchmarks.commands.shop.commands import *\n"
WRITE = SHOP + "Item.objects.create(name=str(Item.objects.count()), stock=1)"
COUNT = SHOP + "print(Item.objects.count())"
WRITE_WITHOUT_DIRECTORY = f"""
import shutil
from django.db import transaction
from raftlog.conf import current_settings
{WRITE}
with transaction.atomic():
    Item.objects.update(stock=2)
    shutil.rmtree(current_settings().data_dir)
"""


@pytest.fixture(params=ENGINES)
def make_cluster(request, tmp_path):
    cluster_class = PostgresqlCluster if request.param == "postgresql" else HostCluster
    return lambda count: cluster_class(count, tmp_path, settings_module="tests.processes.copy_settings")


def refusal(host):
    host.start()
    assert host.wait(TIMEOUT) == 1, host.output()
    host.stop()
    return own_condition(host)


def own_condition(host):
    with pytest.raises(RaftlogError) as failure:
        host.manage("raft", "status", "--json")
    text = str(failure.value)
    report, _ = json.JSONDecoder().raw_decode(text[text.index("{") :])
    return next(each for each in report["conditions"] if each["node_id"] == host.node_id)


def test_the_nodes_stop_and_the_advice_keeps_the_newest_rows(make_cluster):
    with make_cluster(3) as cluster:
        cluster.begin("--run-syncdb")
        behind = cluster.followers[0]
        behind.stop(TIMEOUT)
        cluster.leader.shell(WRITE)
        running = cluster.running
        for host in cluster:
            shutil.rmtree(host.settings.data_dir)
        for host in running:
            assert host.wait(TIMEOUT) == 2
            host.stop()
            assert "was deleted, moved or replaced" in host.output()

        reached = {}
        for host in cluster:
            condition = refusal(host)
            assert ("raft init --adopt" in condition["advice"], condition["steps"]) == (True, [])
            reached[host] = int(re.search(r"reaches entry (\d+)", condition["text"])[1])
        newest = max(reached, key=reached.get)
        assert reached[newest] > reached[behind]

        for step in json.loads(newest.manage("raft", "init", "--adopt", "--noinput", "--json"))["steps"]:
            host, words = cluster[step["on"]], step["run"].split()[2:]
            if words == ["raft", "run"]:
                host.start()
                cluster.wait_for(lambda found, host=host: found[host.node_id], TIMEOUT, "the node answers")
            else:
                host.manage(*words, *(["--noinput"] if "--rejoin" in words else []))
        assert [host.shell(COUNT) for host in cluster] == ["1"] * 3


def test_the_advice_is_to_rejoin_once_a_member_with_a_log_runs(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.processes.copy_settings") as cluster:
        cluster.begin("--run-syncdb")
        cluster.kill("abc")
        lost = cluster["c"]
        shutil.rmtree(lost.settings.data_dir)
        assert refusal(lost)["steps"] == []
        cluster["a"].start()
        cluster.wait_for(lambda found: found["a"], TIMEOUT, "a answers")
        condition = own_condition(lost)
        assert (condition["name"], "--adopt" in condition["advice"]) == ("log_lost", False)
        assert refusal(lost)["name"] == "log_lost"
        cluster.kill("a")
        assert own_condition(lost)["steps"] == []


def test_a_process_that_acts_as_the_node_acknowledges_no_write_without_its_directory(make_cluster):
    with make_cluster(1) as cluster:
        cluster.begin("--run-syncdb")
        host = cluster["a"]
        host.stop(TIMEOUT)
        with pytest.raises(RaftlogError, match=r"deleted, moved or replaced|the log of this node ends at 0"):
            host.shell(WRITE_WITHOUT_DIRECTORY)
        host.manage("raft", "init", "--adopt", "--noinput")
        assert host.shell(SHOP + "print(Item.objects.get().stock)").split()[-1] == "1"
