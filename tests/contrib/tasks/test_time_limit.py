"""The time limit ends an attempt wherever it waits, in django-tasks-db's own worker."""

import pytest

from tests.contrib.tasks.project import run_project

pytestmark = pytest.mark.long("deployment")

JOBS = """
import asyncio, ctypes, re, time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.tasks import task
from django_tasks_db.models import DBTaskResult
from raftlog.contrib.locks import lock
from raftlog.contrib.locks.models import Claim
from raftlog.contrib.tasks import repeatable

ENDLESS = "WITH RECURSIVE endless (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM endless) SELECT count(*) FROM endless"
pool = ThreadPoolExecutor(1)
pool.submit(int).result()
held = []

def query():
    with connection.cursor() as cursor:
        cursor.execute(ENDLESS if connection.vendor == "sqlite" else "SELECT pg_sleep(600) AS endless")

def in_transaction():
    with lock("stock"), transaction.atomic():
        DBTaskResult.objects.update(queue_name="lost")
        query()

def in_own_pool(work=query):
    with ThreadPoolExecutor() as own:
        own.submit(work).result()

def swallowing():
    with suppress(BaseException):
        time.sleep(60)
    time.sleep(60)

def printing():
    ctypes.pythonapi.PyRun_SimpleString(b"import time; time.sleep(60)")  # C code that prints what it cannot raise
    time.sleep(60)

def outlast_the_limit():
    time.sleep(2.5)
    held.append(Claim.objects.filter(name="stock").exists())

def under_lock():
    with lock("stock"):
        pool.submit(outlast_the_limit).result()

def deaf():
    while True:
        with suppress(BaseException):
            time.sleep(60)

WAYS = {
    "in_old_pool": lambda: pool.submit(query).result(),
    "stuck_pool": lambda: in_own_pool(lambda: time.sleep(600)),
    "stuck_old_pool": lambda: pool.submit(time.sleep, 600).result(),
    "without_gil": lambda: sum(range(10**12)),
} | globals()

@task
@repeatable(time_limit=1)
def hangs(way):
    WAYS[way]()

@task
@repeatable(time_limit=1)
async def awaits(way):
    await sync_to_async(WAYS[way])()

@task
@repeatable
def locks():
    with lock("stock", timeout=5):
        pass
"""
NO_QUERY_RUNS = """
from django.db import connection
if connection.vendor == "postgresql":
    with connection.cursor() as cursor:
        running = "state = 'active' AND datname = current_database() AND query LIKE '%AS end' || 'less'"
        assert not cursor.execute(f"SELECT 1 FROM pg_stat_activity WHERE {running}").fetchall()
"""


def test_the_worker_goes_on_after_an_attempt_that_can_be_interrupted(tmp_path, database):
    program = """
ways = ["query", "in_transaction", "in_own_pool", "in_old_pool", "swallowing", "under_lock"]
for task, way in [*((jobs.hangs, way) for way in ways), (jobs.awaits, "query")]:
    hanging, following = task.enqueue(way), jobs.locks.enqueue()
    work()
    hanging.refresh(), following.refresh()
    assert (hanging.status, following.status) == ("FAILED", "SUCCESSFUL"), (way, following.errors)
    assert task is jobs.awaits or hanging.errors[0].exception_class_path.endswith("TaskTimedOut"), way
assert jobs.held == [True] and not rows.filter(queue_name="lost")
"""
    run_project(tmp_path, JOBS, program + NO_QUERY_RUNS, database)


def test_the_worker_goes_on_if_an_extension_prints_the_interruption(tmp_path):
    # After printing a KeyboardInterrupt, Python would change the status of a normal exit.
    run_project(tmp_path, JOBS, "jobs.hangs.enqueue('printing'); work(); import os; os._exit(0)")
    run_project(tmp_path, JOBS, "assert rows.get().status == 'FAILED'")


def test_the_worker_releases_a_write_lock_that_its_connection_never_got(tmp_path):
    program = """
import gc, time
from raftlog.client.write_lock import ClusterWriteLocks

def interrupted():
    keep = ClusterWriteLocks._keep
    def keep_slowly(*arguments):
        ClusterWriteLocks._keep = keep
        keep(*arguments)
        time.sleep(60)
    ClusterWriteLocks._keep = keep_slowly
    with jobs.transaction.atomic():
        rows.update(queue_name="lost")

gc.disable()
jobs.WAYS["interrupted"] = interrupted
jobs.hangs.enqueue("interrupted")
work()
assert rows.get().status == "FAILED"
"""
    run_project(tmp_path, JOBS, program, "DATABASES['default']['OPTIONS'] = {'timeout': 1}")


@pytest.mark.parametrize(
    ("task", "way", "status"),
    [
        ("hangs", "stuck_pool", "FAILED"),
        ("hangs", "stuck_old_pool", "FAILED"),
        ("awaits", "deaf", "FAILED"),
        ("hangs", "deaf", "FAILED"),
        ("hangs", "without_gil", "RUNNING"),
    ],
)
def test_the_worker_ends_if_the_attempt_does_not(tmp_path, task, way, status):
    logged = run_project(tmp_path, JOBS, f"jobs.{task}.enqueue({way!r}); work()", status=1)
    assert "(most recent call first)" in logged
    run_project(tmp_path, JOBS, f"assert rows.get().status == {status!r}")


def test_outside_the_worker_only_the_attempts_own_locks_are_released_and_nothing_is_closed(tmp_path, database):
    program = """
import pytest, random, time
from django.db import connection
from raftlog.contrib.locks import lock
from raftlog.contrib.tasks import repeatable
from raftlog.contrib.tasks.time_limit import TaskTimedOut

def leak():
    lock("stock").__enter__()
    time.sleep(60)

with lock("other") as other:
    opened = connection.connection
    for function in (leak, jobs.query, jobs.under_lock):
        with pytest.raises(TaskTimedOut):
            repeatable(time_limit=0.5)(function)()
        with lock("stock", timeout=8):
            assert jobs.Claim.objects.filter(name="other").exists() and connection.connection is opened
assert jobs.held == [True]
"""
    run_project(tmp_path, JOBS, program + NO_QUERY_RUNS, database)
