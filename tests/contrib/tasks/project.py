"""A project of one host with django-tasks-db, whose tasks are in the module `jobs`."""

import re

from tests.lone_process import run_alone
from tests.recipes import ROOT

APPS = ["django_tasks_db", "raftlog.contrib.tasks"]
SETTINGS = "\nTASKS = {'default': {'BACKEND': 'django_tasks_db.DatabaseBackend'}}\n"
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


def booking_files():
    """Return the files of the guide's booking, by path."""
    guide = (ROOT / "docs/howto/effects.md").read_text()
    return dict(re.findall(r"<!-- file: (\S+) -->\n```python\n(.*?)```", guide, re.DOTALL))


def run_project(directory, jobs, program, settings="", status=0):
    """Return what the program has written to stderr."""
    (directory / "jobs.py").write_text(jobs)
    done = run_alone(directory, BEGIN + program, apps=[*APPS, "raftlog.contrib.locks"], settings=SETTINGS + settings)
    assert done.returncode == status, done.stderr
    return done.stderr
