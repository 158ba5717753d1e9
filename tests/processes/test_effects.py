"""The recipe of docs/howto/effects.md works as printed, and each row of its table of failures is true."""

import contextlib
import re
import shlex
import subprocess

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT
from tests.processes.recipe_project import SETUPS, arguments, begin, evaluate, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = [pytest.mark.parts, pytest.mark.long("scenarios")]

PAGE = "docs/howto/effects.md"
QUEUE = "docs/howto/recipes.md"
TASKS = "django_tasks_database_dbtaskresult"
SCHEDULE = "raftlog.retry_tasks"
RECORDED = """
from django.conf import settings
from raftlog.commands.scheduling.periodic import read_records
recorded = list(read_records(settings.RAFTLOG.get("DATABASE", "default")))
"""
# Lets the time limit of each running task pass, and the delay of each waiting one.
AGE = """
from datetime import timedelta
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
def age():
    past = timezone.now() - timedelta(hours=1)
    DBTaskResult.objects.filter(status="RUNNING").update(started_at=past)
    DBTaskResult.objects.filter(status="READY").update(run_after=past)
def retry():
    age()
    count = retry_tasks.propose()
    age()
    return count
"""
MODELS = """
class Order(ReplicatedModel):
    email = models.CharField(max_length=50)

import shop.faults
"""
# A mail server, and failures that the test orders by creating a file. Each happens once, unless the file says "always".
FAULTS = """
import os, signal
from pathlib import Path
from django.core.mail.backends.base import BaseEmailBackend
from django.db import transaction
from django.db.models.signals import post_save
from django.dispatch import receiver

PROJECT = Path(__file__).parents[1]

def ordered(name):
    path = PROJECT / name
    text = path.read_text() if path.exists() else ""
    if text and text != "always":
        path.unlink()
    return text

def kill(pid):
    if pid:
        os.kill(int(pid), signal.SIGKILL)
        os._exit(1)

@receiver(post_save, sender="django_tasks_database.DBTaskResult")
def enqueued(created, using, **kwargs):
    if created:
        kill(ordered("kill-before-commit"))
        transaction.on_commit(lambda: kill(ordered("kill-after-commit")), using)
        if ordered("fail-command"):
            raise ValueError("after enqueue()")

class MailServer(BaseEmailBackend):
    def send_messages(self, messages):
        (message,) = messages
        (address,) = message.to
        if ordered(f"refuse-{address}"):
            raise ConnectionRefusedError
        if ordered(f"die-before-{address}"):
            os._exit(1)
        with (PROJECT / "mailbox").open("a") as mailbox:
            mailbox.write(f"{address} {message.message()['Message-ID']}\\n")
        if ordered(f"die-after-{address}"):
            os._exit(1)
        return 1
"""
BUY = "from shop.commands import buy\nfrom raftlog.contrib.tasks.commands import retry_tasks\n"
# The buyer repeats only a call that has certainly had no effect.
BUYER = """
import itertools, os, time
from raftlog.exceptions import NotProposed, OutcomeUnknown
for number in itertools.count():
    if os.path.exists("stop"):
        break
    try:
        buy.propose(f"load{number}")
        print(f"bought load{number}", flush=True)
    except (NotProposed, OutcomeUnknown):
        pass
    time.sleep(0.05)
"""


@pytest.fixture(scope="module", params=SETUPS)
def shared(request, tmp_path_factory):
    settings = recipe(QUEUE, "settings").partition("CACHES")[0] + recipe(PAGE, "settings")
    settings += "\nEMAIL_BACKEND = 'shop.faults.MailServer'"
    files = {f"shop/{name}.py": recipe(PAGE, name) for name in ("tasks", "commands")}
    files |= {"shop/faults.py": FAULTS, "mailbox": ""}
    directory = tmp_path_factory.mktemp("effects")
    with recipe_project(directory, request.param, settings=settings, models=MODELS, files=files) as cluster:
        begin(cluster)
        host = cluster.leader
        wait_until(lambda: SCHEDULE in evaluate(host, RECORDED, "recorded"), "the leader has the schedule")
        host.manage("raft", "scheduled", "--pause", "--schedule", SCHEDULE, "--noinput")  # the tests run it
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.restart_stopped()
    return shared


def order_fault(cluster, name, text="once"):
    (cluster.project / name).write_text(str(text))


def mails(cluster, address):
    """Return the Message-ID of each mail that this address has received."""
    return re.findall(rf"^{address} (.*)", (cluster.project / "mailbox").read_text(), re.MULTILINE)


def work(host):
    """Run a worker until the queue is empty. Return whether it has survived."""
    try:
        host.manage(*arguments(recipe(QUEUE, "worker")), "--batch", "--no-startup-delay")
    except RaftlogError:
        return False
    return True


def retry(host):
    return evaluate(host, BUY + AGE, "retry()")


def tasks_of(cluster, address):
    """Return the status of each task of this address's orders, on which all running hosts must agree."""
    cluster.wait_all_applied(TIMEOUT)
    found = []
    for host in cluster.running:
        orders = [key for (key,) in host.query(f"SELECT id FROM shop_order WHERE email = '{address}'")]
        tasks = host.query(f"SELECT status, CAST(args_kwargs AS text) FROM {TASKS}")
        found.append([status for status, call in tasks for key in orders if f"[{key}]" in call])
    assert all(each == found[0] for each in found)
    return found[0]


def test_a_call_that_fails_leaves_no_task(cluster):
    host = cluster.followers[0]
    before = host.query(f"SELECT count(*) FROM {TASKS}")
    order_fault(cluster, "fail-command")
    with pytest.raises(RaftlogError, match=r"after enqueue\(\)"):
        host.shell(BUY + "buy.propose('failed')")
    assert host.query(f"SELECT count(*) FROM {TASKS}") == before


@pytest.mark.parametrize("moment", ["before", "after"])
def test_the_mail_is_sent_once_if_the_leader_dies_around_the_commit(cluster, moment):
    leader, (caller, other) = cluster.leader, cluster.followers
    order_fault(cluster, f"kill-{moment}-commit", leader.pid)
    caller.shell(BUY + f"buy.using(timeout=60).propose({moment!r})")
    wait_until(lambda: not leader.is_running, "the fault has killed the leader")
    leader.kill()
    assert tasks_of(cluster, moment) == ["READY"]
    assert work(other)
    assert len(mails(cluster, moment)) == 1
    cluster.wait_all_applied(TIMEOUT)  # on PostgreSQL, a commit may return before this host's own server has it
    [(orders,)] = other.query("SELECT count(*) FROM shop_order")
    assert other.query(f"SELECT status, count(*) FROM {TASKS} GROUP BY status") == [("SUCCESSFUL", orders)]


def test_a_task_that_did_not_finish_runs_again_only_with_retries(cluster):
    host = cluster.followers[0]
    for address in ("refuse", "die-before", "die-after"):
        order_fault(cluster, f"{address}-{address}")
    host.shell(BUY + "for address in ('refuse', 'die-before', 'die-after'): buy.propose(address)")

    def outcomes():
        addresses = ("refuse", "die-before", "die-after")
        return [(*tasks_of(cluster, address), len(mails(cluster, address))) for address in addresses]

    assert [work(host) for _ in range(3)] == [False, False, True]
    assert outcomes() == [("FAILED", 0), ("RUNNING", 0), ("RUNNING", 1)]
    assert evaluate(host, BUY, "retry_tasks.propose()") == 1  # the other two are within their time limit
    assert retry(host) == 2
    assert work(host)
    assert outcomes() == [("SUCCESSFUL", 1), ("SUCCESSFUL", 1), ("SUCCESSFUL", 2)]
    assert len(set(mails(cluster, "die-after"))) == 1


def test_a_task_gets_ten_attempts_and_is_then_a_problem_of_the_status(cluster):
    order_fault(cluster, "refuse-hopeless", "always")
    worker = [*arguments(recipe(QUEUE, "worker")), "--batch", "--no-startup-delay", "-v0"]
    imports = f"{BUY}{AGE}from django.core.management import call_command\nbuy.propose('hopeless')"
    attempts = f"[call_command(*{worker!r}) or retry() for _ in range(10)]"
    assert evaluate(cluster.followers[0], imports, attempts) == [1] * 9 + [0]
    assert tasks_of(cluster, "hopeless") == ["FAILED"]

    def status():
        command = [cluster.project / "manage.py", "raft", "status", "--json"]
        return subprocess.run(command, env=cluster.leader.environment, capture_output=True, text=True, check=False)

    wait_until(lambda: "1 of shop.tasks.send_receipt" in status().stdout, "the status has the task")
    reported = status()
    assert (reported.returncode, "ConnectionRefusedError" in reported.stdout) == (3, False)
    order_fault(cluster, "refuse-hopeless", "")
    cluster.followers[0].manage("raft", "tasks", "--retry")
    assert work(cluster.followers[0])
    assert len(mails(cluster, "hopeless")) == 1
    wait_until(lambda: "tasks_exhausted" not in status().stdout, "the problem has ended")


def test_no_receipt_is_lost_when_the_leader_is_killed_among_busy_workers(cluster):
    leader, (caller, other) = cluster.leader, cluster.followers
    supervised = f"while true; do {recipe(QUEUE, 'worker').strip()} --interval 0.1 || sleep 1; done"

    def bought():
        return re.findall(r"bought (load\d+)", (caller.directory / "background.log").read_text())

    with contextlib.ExitStack() as stack:
        for host in (leader, other):
            stack.enter_context(in_background(cluster, host, supervised))
        buyer = stack.enter_context(in_background(cluster, caller, f"manage.py shell -c {shlex.quote(BUY + BUYER)}"))
        wait_until(lambda: mails(cluster, "load5"), "the workers are busy")
        leader.kill()
        before = len(bought())
        wait_until(lambda: len(bought()) > before + 10, "orders are accepted again")
        (cluster.project / "stop").touch()
        assert buyer.wait(TIMEOUT) == 0
        wait_until(lambda: mails(cluster, bought()[-1]), "the workers have continued")
    retry(other)
    assert work(other)
    orders = [email for (email,) in other.query("SELECT email FROM shop_order WHERE email LIKE 'load%'")]
    assert set(bought()) <= set(orders)
    assert [email for email in orders if len(set(mails(cluster, email))) != 1] == []
    assert len(set(mails(cluster, r"load\d+"))) == len(orders)  # and no mail is for an order that does not exist
    assert other.query(f"SELECT count(*) FROM {TASKS}") == other.query("SELECT count(*) FROM shop_order")
