"""Which tasks are retried, reported and discarded, with django-tasks-db's own worker in a project of one host."""

from functools import partial

import pytest

from tests.contrib.tasks.project import APPS, run_project
from tests.lone_process import BESIDE_DEFAULT, run_alone

pytestmark = pytest.mark.long("deployment")

JOBS = """
import time, uuid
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

calls = []

@task
@repeatable
def returns(kind):
    calls.append(kind)
    return {"uuid": uuid.uuid4(), "nan": float("nan"), "number": 7}[kind]
"""


@pytest.fixture
def run(tmp_path):
    return partial(run_project, tmp_path, JOBS)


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


def test_a_name_selects_exactly_one_task(run, tmp_path):
    (tmp_path / "unloaded.py").write_text("from django.tasks import task\n@task\ndef remind(): pass")
    run("""
import pytest
jobs.fails.enqueue("")
rows.update(task_path="removed.fails", status="FAILED", worker_ids=["a worker"])
for name, words in [("fails", "can mean jobs.fails or removed.fails"), ("jobs.tasks.wroks", "Did you mean jobs.works")]:
    for action in ([], ["--retry"], ["--discard", "--noinput"]):
        with pytest.raises(CommandError, match=words):
            raft_tasks(*action, "--task", name)
for name in ("jobs.fails", "unmarked", "unloaded.remind"):
    assert raft_tasks("--task", name) == {"tasks": []}
assert raft_tasks("--discard", "--noinput", "--task=removed.fails") == {"discarded": 1}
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


def test_a_function_that_has_returned_is_not_repeated(run):
    logged = run("""
from django.tasks.signals import task_finished

def break_once(task_result, **kwargs):
    if task_result.args == ["number"] and task_finished.disconnect(break_once):
        raise ValueError

task_finished.connect(break_once)
results = [jobs.returns.enqueue(kind) for kind in ("uuid", "nan", "number")]
work()
assert retry_tasks.propose() == 0 and jobs.calls == ["uuid", "nan", "number"]
stored = [jobs.returns.get_result(each.id) for each in results]
assert [each.status for each in stored] == ["FAILED", "FAILED", "SUCCESSFUL"] and stored[2].return_value == 7
""")
    assert "has returned and counts as successful, although builtins.ValueError" in logged


def test_a_worker_that_was_frozen_does_not_record_its_failure_over_later_events(run):
    run("""
from django.tasks.signals import task_started

for later in ({"status": "SUCCESSFUL"}, {"started_at": timezone.now() + timedelta(hours=1)}):
    def freeze(task_result, **kwargs):
        rows.update(**later)

    rows.all().delete()
    jobs.fails.enqueue("")
    task_started.connect(freeze)
    work()
    assert (rows.get().status, rows.get().traceback) == (later.get("status", "RUNNING"), "")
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
