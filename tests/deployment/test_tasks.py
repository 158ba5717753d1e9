"""Tasks that commands have enqueued are done, through failovers and the death of a worker, without an operator."""

import collections
import contextlib
import os
import re
import shlex
import signal

import pytest

from tests.hosts import TIMEOUT
from tests.processes.recipe_project import begin, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = [pytest.mark.parts, pytest.mark.long("deployment")]

COUNT = 200
HELD = 20  # the task during which its worker is killed
MODELS = """
class Order(ReplicatedModel):
    number = models.IntegerField(unique=True)
"""
TASKS = f"""
import os, time
from pathlib import Path
from raftlog.contrib.tasks import repeatable

from django.tasks import task

PROJECT = Path(__file__).parents[1]

@task
@repeatable(time_limit=10)
def deliver(number):
    if number == {HELD} and not (PROJECT / "held").exists():
        (PROJECT / "held").write_text(str(os.getpid()))
        time.sleep(60)
    time.sleep(0.1)
    with (PROJECT / "done").open("a") as done:
        done.write(f"{{number}}\\n")
"""
COMMANDS = """
from raftlog import command
from shop.models import Order
from shop.tasks import deliver

@command
def buy(number: int) -> None:
    if Order.objects.get_or_create(number=number)[1]:
        deliver.enqueue(number)
"""
# Stays below the number in the file `allowed`, so that the orders are spread over the failovers.
BUYER = f"""
import pathlib, time
from raftlog.exceptions import NotProposed, OutcomeUnknown
from shop.commands import buy
number = 0
while number < {COUNT}:
    time.sleep(0.02)
    if number < int(pathlib.Path("allowed").read_text() or 0):
        try:
            buy.propose(number)
            number += 1
        except (NotProposed, OutcomeUnknown):
            pass
"""


def worker_service(host):
    """Return a script that does what systemd would do with the unit that `raft deploy` writes."""
    output = host.directory / "deploy"
    variables = ["--env=TEST_POSTGRESQL"] if "TEST_POSTGRESQL" in host.environment else []
    host.manage("raft", "deploy", "--name=shop", "--user=daemon", f"--output={output}", *variables)
    unit = dict(re.findall(r"^(\w+)=(.*)", (output / "shop-worker.service").read_text(), re.MULTILINE))
    assert unit["Restart"] == "always"
    return f"while true; do {unit['ExecStart']} || true; sleep {unit['RestartSec']}; done"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("engine", ["sqlite", "postgresql"])
def test_each_task_is_done_through_three_failovers_and_a_killed_worker(tmp_path, engine):
    settings = recipe("docs/howto/recipes.md", "settings").partition("CACHES")[0]
    settings += recipe("docs/howto/effects.md", "settings")
    files = {"shop/tasks.py": TASKS, "shop/commands.py": COMMANDS, "done": "", "allowed": "50"}
    with contextlib.ExitStack() as stack:
        project = recipe_project(tmp_path, (engine, "default"), settings=settings, models=MODELS, files=files)
        cluster = stack.enter_context(project)
        begin(cluster)

        def done():
            return collections.Counter(map(int, (cluster.project / "done").read_text().split()))

        for host in cluster:
            stack.enter_context(in_background(cluster, host, worker_service(host)))
        buyer = stack.enter_context(in_background(cluster, cluster["a"], f"manage.py shell -c {shlex.quote(BUYER)}"))
        held = cluster.project / "held"
        wait_until(lambda: held.exists() and held.read_text(), "a worker is in the middle of a task")
        os.kill(int(held.read_text()), signal.SIGKILL)

        for allowed in (100, 150, COUNT):
            (cluster.project / "allowed").write_text(str(allowed))
            wait_until(lambda allowed=allowed: max(done()) > allowed - 45, "the workers are busy", timeout=90)
            leader = cluster.leader
            leader.kill()
            wait_until(lambda leader=leader: cluster.leader not in (None, leader), "another host leads")
            cluster.restart_stopped()
        assert buyer.wait(TIMEOUT) == 0

        def states():
            return cluster["a"].query("SELECT status, count(*) FROM django_tasks_database_dbtaskresult GROUP BY status")

        wait_until(lambda: states() == [("SUCCESSFUL", COUNT)], "the schedule has retried the rest", timeout=300)
        assert sorted(done()) == list(range(COUNT))
