"""On three nodes, a periodic command runs once a minute while its leaders are killed (rule: periodic commands)."""

import json
import time
from contextlib import ExitStack

import pytest

from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.timeout(480)]

SETTINGS = "tests.processes.ticks.settings"
KEYS = {"sqlite": "integer", "postgresql": "serial"}


@pytest.fixture(params=KEYS)
def cluster(request, tmp_path):
    with ExitStack() as stack:
        if request.param == "sqlite":
            made = HostCluster(3, tmp_path, settings_module=SETTINGS)
        else:
            from tests.processes.postgresql_databases import cluster_of, node_databases  # they need psycopg

            made = cluster_of(stack.enter_context(node_databases()), tmp_path, SETTINGS)
        stack.enter_context(made).begin()
        run(made["a"], f"CREATE TABLE tick (id {KEYS[request.param]} PRIMARY KEY, minute bigint)")
        wait_until(lambda: schedules(made["a"]))
        yield made


def run(host, sql):
    code = f"from django.db import connection; c = connection.cursor(); c.execute({sql!r})"
    return json.loads(host.shell(f"{code}; print([row[0] for row in c.fetchall()] if c.description else [])"))


def schedules(host):
    return json.loads(host.manage("raft", "scheduled", "--json"))["schedules"]


def sleep_until(moment):
    time.sleep(max(moment - time.time(), 0))


def test_a_command_runs_once_a_minute_while_the_leader_is_killed_before_during_and_after_its_time(cluster):
    first = int(time.time() + 5) // 60 * 60 + 60
    minutes = [first, first + 60, first + 120]
    for minute, when in zip(minutes, ["before", "during", "after"], strict=True):
        sleep_until(minute - 3)
        leader = cluster.leader
        sleep_until(minute - 0.3)
        if when != "before":
            wait_until((leader.settings.data_dir / f"started {minute}").exists)
        if when == "after":
            time.sleep(1.1)
        leader.kill()
        cluster.wait_for_leader(other_than=[leader.settings.node_id])
        cluster.restart_stopped()
    query = f"SELECT minute FROM tick WHERE minute BETWEEN {first} AND {minutes[-1]} ORDER BY id"
    wait_until(lambda: minutes[-1] in run(cluster["a"], query))
    assert [run(host, query) for host in cluster] == [minutes] * 3
    assert schedules(cluster["a"])[0]["last_error"] is None
