"""The recipes for tasks, scheduled jobs and a cache in docs/howto/recipes.md work as printed, on three nodes."""

import contextlib
import os
import re
import shlex
import subprocess

import pytest

from tests.hosts import HostCluster
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

PAGE = "docs/howto/recipes.md"
BOUND = 120.0  # seconds
TASKS = 20


def arguments(name):
    return shlex.split(recipe(PAGE, name).removeprefix("python manage.py "))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    project = tmp_path_factory.mktemp("recipes")
    settings = f"from raftlog.testing.node_settings import *\n{recipe(PAGE, 'settings')}"
    (project / "recipe_settings.py").write_text(settings)
    (project / "recipe_tasks.py").write_text(recipe(PAGE, "tasks"))
    (project / "cron").write_text('#!/bin/sh\necho "cron runs on $RAFTLOG_NODE_ID"\nexec sleep 600\n')
    (project / "cron").chmod(0o755)
    with HostCluster(3, project, settings_module="recipe_settings") as made:
        for node in made:
            for variable in ("PYTHONPATH", "PATH"):
                node.environment[variable] = f"{project}{os.pathsep}{node.environment[variable]}"
        made.begin()
        yield made


@contextlib.contextmanager
def running_on(nodes, name, log):
    """Run the page's command on each of these hosts until the block ends. All output goes to `log`."""
    with log.open("ab") as output:
        processes = {
            node.node_id: subprocess.Popen([*node.command, *arguments(name)], env=node.environment, stdout=output)
            for node in nodes
        }
    try:
        yield processes
    finally:
        for process in processes.values():
            process.terminate()
        for process in processes.values():
            process.wait(BOUND)


def test_workers_on_two_hosts_run_each_task_once(cluster, tmp_path):
    log = tmp_path / "log"

    def receipts():
        return sorted(map(int, re.findall(r"receipt for order (\d+)", log.read_text())))

    with running_on([cluster["b"], cluster["c"]], "worker", log) as workers:
        cluster["a"].shell(f"from recipe_tasks import send_receipt\nfor n in range({TASKS}): send_receipt.enqueue(n)")
        wait_until(lambda: len(receipts()) >= TASKS, "all tasks have run")
        assert [worker.poll() for worker in workers.values()] == [None, None]
    assert receipts() == list(range(TASKS))


def test_cron_runs_on_one_host_and_moves_when_that_one_stops(cluster, tmp_path):
    log = tmp_path / "log"

    def hosts():
        return re.findall(r"cron runs on (\w)", log.read_text())

    with running_on(cluster, "cron", log) as supervisors:
        wait_until(hosts, "cron has started")
        (first,) = hosts()
        supervisors[first].terminate()
        wait_until(lambda: len(hosts()) > 1, "another host has taken over")
        _, second = hosts()
        assert second != first


def test_all_hosts_share_the_database_cache(cluster):
    cache = "from django.core.cache import cache\n"
    cluster["a"].manage(*arguments("cache"), timeout=BOUND)
    assert cluster["a"].shell(f"{cache}print(cache.add('price', 3))") == "True"
    cluster.wait_all_applied(timeout=BOUND)
    assert cluster["b"].shell(f"{cache}print(cache.add('price', 4), cache.get('price'), cache.delete('price'))") == (
        "False 3 True"
    )
    cluster.wait_all_applied(timeout=BOUND)
    assert cluster["c"].shell(f"{cache}print(cache.get('price'))") == "None"
