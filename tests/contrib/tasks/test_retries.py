"""Which tasks are retried, reported and discarded, with django-tasks-db's own worker in a project of one host."""

import pytest

from tests.lone_process import BESIDE_DEFAULT, run_alone

pytestmark = pytest.mark.long("deployment")

APPS = ["django_tasks_db", "raftlog.contrib.tasks"]
SETTINGS = "\nTASKS = {'default': {'BACKEND': 'django_tasks_db.DatabaseBackend'}}\n"
JOBS = """
import time
from raftlog.contrib.tasks import repeatable
from django.tasks import task

@task
def unmarked():
    raise ValueError

@task
@repeatable(attempts=3)
def fails(secret):
    raise ValueError(secret)

@task(takes_context=True)
@repeatable(time_limit=1)
def hangs_once(context):
    while context.attempt == 1:
        try:
            time.sleep(60)
        except Exception:
            pass

@task
@repeatable
async def works():
    return 7
"""
BEGIN = """
import django, io, json
django.setup()
from datetime import timedelta
from django.core.management import CommandError, call_command
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
from raftlog.contrib.tasks.commands import retry_tasks
from raftlog.contrib.tasks.components import count_tasks
import jobs
call_command("migrate", verbosity=0)
rows = DBTaskResult.objects

def work():
    call_command("db_worker", "--batch", "--no-startup-delay", "--no-reload", verbosity=0)

def raft_tasks(*arguments):
    call_command("raft", "tasks", "--json", *arguments, stdout=(printed := io.StringIO()))
    return json.loads(printed.getvalue())

def start(task, minutes_ago):
    row = rows.get(pk=task.enqueue().id)
    row.claim("a worker")
    rows.filter(pk=row.pk).update(started_at=timezone.now() - timedelta(minutes=minutes_ago))
    return row
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS)

    def run(program):
        done = run_alone(tmp_path, BEGIN + program, apps=APPS, settings=SETTINGS)
        assert done.returncode == 0, done.stderr

    return run


def test_a_marked_task_is_retried_with_backoff_until_an_operator_must_decide(run):
    run("""
jobs.unmarked.enqueue()
failing = rows.filter(pk=jobs.fails.enqueue("s3cret").id)
for is_delayed in (False, True):
    work()
    assert not count_tasks().exhausted and retry_tasks.propose() == 1
    assert (failing.get().run_after > timezone.now()) == is_delayed
    failing.update(run_after=timezone.now())
work()
assert retry_tasks.propose() == 0 and count_tasks().exhausted == {"jobs.fails": 1}
listed = {"id": str(failing.get().pk), "task": "jobs.fails", "attempts": 3, "error": "builtins.ValueError"}
assert raft_tasks() == {"tasks": [listed]}
assert raft_tasks("--task=fails") == raft_tasks("--task=Jobs.Fails") == {"tasks": [listed]}
assert raft_tasks("--retry", "--task=jobs.unmarked") == {"retried": 0}
assert raft_tasks("--retry", listed["id"]) == {"retried": 1} and not count_tasks().exhausted
work()
assert retry_tasks.propose() == 0 and raft_tasks()["tasks"] == [listed | {"attempts": 4}]
try:
    raft_tasks("--discard", "--noinput", str(rows.get(task_path="jobs.unmarked").pk))
except CommandError as error:
    assert "is not among those" in str(error)
else:
    raise AssertionError("an ID that is not listed was accepted")
assert raft_tasks("--discard", "--noinput") == {"discarded": 1}
assert [(row.task_path, len(row.worker_ids)) for row in rows.all()] == [("jobs.unmarked", 1)]
""")


def test_an_attempt_that_hangs_is_interrupted_and_retried(run):
    run("""
jobs.hangs_once.enqueue()
work()
assert rows.get().exception_class_path.endswith("TaskTimedOut") and retry_tasks.propose() == 1
work()
assert rows.get().status == "SUCCESSFUL"
""")


def test_a_slow_worker_keeps_its_task_and_its_late_success_counts(run):
    run("""
from raftlog.contrib.tasks.unfinished import find_unfinished, requeue
slow, late, later, dead = (start(jobs.works, minutes) for minutes in (9, 11, 11, 11))
found = find_unfinished().retryable.filter(pk=late.pk)
assert found.exists()
late.set_successful(1)
assert requeue(found) == 0 and retry_tasks.propose() == 2
later.set_successful(2)
work()
assert [rows.get(pk=row.pk).return_value for row in (slow, late, later, dead)] == [None, 1, 2, 7]
""")


def test_a_task_whose_code_is_missing_is_reported_and_keeps_no_other_from_its_retry(run, tmp_path):
    (tmp_path / "broken.py").write_text("raise RuntimeError")
    run("""
paths = ["broken.task", "jobs.removed", "jobs.time"]
for path in paths:
    rows.filter(pk=start(jobs.works, 11).pk).update(task_path=path)
start(jobs.works, 11)
assert retry_tasks.propose() == 1 and count_tasks().unknown == dict.fromkeys(paths, 1)
assert raft_tasks("--discard", "--noinput") == {"discarded": 3} and not count_tasks().unknown
""")


@pytest.mark.parametrize(
    ("apps", "settings", "message"),
    [(APPS, BESIDE_DEFAULT, "The tasks are in DATABASES['default']"), (APPS[1:], "", "is not installed")],
)
def test_tasks_that_the_command_cannot_reach_fail_the_system_check(tmp_path, apps, settings, message):
    program = "import django.core.management as m; m.execute_from_command_line(['manage.py', 'check'])"
    done = run_alone(tmp_path, program, apps=apps, settings=settings)
    assert (done.returncode, "raftlog.E037" in done.stderr, message in done.stderr) == (1, True, True), done.stderr
