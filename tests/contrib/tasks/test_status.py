"""Which tasks the status reports, with the table of django-tasks-db in a project of one host."""

import pytest

from tests.contrib.tasks.project import APPS, SETTINGS
from tests.lone_process import run_alone

pytestmark = pytest.mark.long("integration")

JOBS = """
from django.tasks import task
from raftlog.contrib.tasks import repeatable

@task
def plain(): ...

@task
@repeatable(attempts=1, time_limit=3600)
def slow(): ...
"""
BEGIN = """
import django, io, json
django.setup()
from datetime import timedelta
from django.core.management import call_command
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
from raftlog.contrib.alerts.problems import has_new_failure
from raftlog.contrib.tasks.components import count_tasks
from raftlog.contrib.tasks.waiting import find_waiting
import jobs
call_command("migrate", verbosity=0)
rows = DBTaskResult.objects

def ago(minutes):
    return timezone.now() - timedelta(minutes=minutes)

def add(task=jobs.plain, **fields):
    row = rows.filter(pk=task.enqueue().id)
    row.update(**{"enqueued_at": ago(1000)} | fields)
    return row
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS)

    def run(program):
        done = run_alone(tmp_path, BEGIN + program, apps=APPS, settings=SETTINGS)
        assert done.returncode == 0, done.stderr

    return run


def test_tasks_are_waiting_only_if_they_are_long_due_and_no_worker_of_their_queue_is_active(run):
    run("""
for fields in ({"enqueued_at": ago(1)}, {"run_after": ago(-60)}, {"run_after": ago(1)}):
    add(**fields)
assert not count_tasks().waiting
add(), add(run_after=ago(6))
assert count_tasks().waiting == {"the queue 'default' of the backend 'default'": 2}
call_command("raft", "tasks", "--json", stdout=(printed := io.StringIO()))
listed = {"backend": "default", "queue": "default", "task": "jobs.plain", "count": 2}
assert json.loads(printed.getvalue()) == {"tasks": [], "waiting": [listed]}

add(status="SUCCESSFUL", worker_ids=["7"], started_at=ago(900), finished_at=ago(900))
done = {"status": "SUCCESSFUL", "started_at": ago(90), "finished_at": ago(1), "worker_ids": ["x", "w"]}
busy = {"status": "RUNNING", "started_at": ago(30), "worker_ids": ["w"]}
for task, fields, is_served in [
    (jobs.plain, done, True),
    (jobs.plain, done | {"finished_at": ago(6)}, False),
    (jobs.plain, done | {"queue_name": "other"}, False),
    (jobs.plain, done | {"backend_name": "other"}, False),
    (jobs.plain, done | {"queue_name": "other", "worker_ids": ["7"]}, True),  # that worker serves both
    (jobs.slow, busy, True),
    (jobs.slow, busy | {"started_at": ago(70)}, False),
    (jobs.plain, busy | {"started_at": ago(8)}, True),
    (jobs.plain, busy, False),
]:
    row = add(task, **fields)
    assert find_waiting().exists() != is_served, (task, fields)
    row.delete()
""")


def test_a_failure_that_replaces_a_discarded_one_is_new_but_a_growing_queue_is_not(run):
    run("""
def fail(minutes_ago):
    return add(jobs.slow, status="FAILED", worker_ids=["w"], started_at=ago(99), finished_at=ago(minutes_ago))

first, _ = fail(20), add()
before = count_tasks().failures
first.delete(), fail(10), add()
after = count_tasks().failures
assert has_new_failure(after["exhausted"], before["exhausted"])
assert after["waiting"] and not has_new_failure(after["waiting"], before["waiting"])
""")
