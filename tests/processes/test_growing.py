"""Hosts that were used without MEMBERS, and then start as a cluster of three."""

import json
import shutil

import pytest

from tests.hosts import HostCluster
from tests.processes.http_requests import get
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")


@pytest.fixture
def cluster(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.processes.orm_settings") as cluster:
        yield cluster


def manage_without_members(host, *arguments):
    host.directory.mkdir()
    options = {key: value for key, value in host.options.items() if key != "MEMBERS"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(host.environment, "RAFTLOG_OPTIONS", json.dumps(options))
        host.manage(*arguments)


def wait_for_problems(host, expected):
    def problems():
        return json.loads(get(f"{host.http_address}/raft/readyz")[1])["problems"]

    wait_until(lambda: host.status() and problems() == expected, f"{host.node_id} reports {expected}")


def test_copies_of_an_image_whose_build_has_read_form_one_cluster(cluster):
    manage_without_members(cluster["a"], "showmigrations")
    for name in "bc":
        shutil.copytree(cluster["a"].directory, cluster[name].directory)
    cluster.begin("contenttypes")
    for host in cluster:
        wait_for_problems(host, [])
        assert host.query("SELECT DISTINCT app FROM django_migrations") == [("contenttypes",)]


def test_a_cluster_of_one_is_not_ready_until_the_other_members_are_added(cluster):
    first = cluster["a"]
    manage_without_members(first, "migrate", "contenttypes")
    manage_without_members(cluster["b"], "showmigrations")
    cluster.start()
    wait_for_problems(first, ["separate_cluster"])
    assert "before MEMBERS named b, c" in first.output()
    for name in "bc":
        wait_for_problems(cluster[name], ["no_leader"])

    first.manage("raft", "add")
    for host in cluster:
        wait_for_problems(host, [])
        assert host.query("SELECT DISTINCT app FROM django_migrations") == [("contenttypes",)]

    # An operator who reduces the cluster to one member wants that member to serve.
    for name in "bc":
        first.manage("raft", "remove", name, "--noinput")
    wait_for_problems(first, [])
