"""The features. Each function prepares its work for a size, and returns what is to be timed."""

import io
import json
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import router, transaction
from django.test import Client
from django.utils import timezone
from django_tasks_db.models import DBTaskResult

import raftlog
from benchmarks.features import tasks
from benchmarks.features.models import Comment, Flag, Visit
lazy from benchmarks.features import commands
lazy from raftlog.contrib.tasks.commands import retry_tasks
lazy from raftlog.contrib.tasks.components import count_tasks

type Work = Callable[[], object]
ALIAS: Final = router.db_for_write(Flag)


class Feature(NamedTuple):
    prepare: Callable[[int], Work]
    usual_size: int
    has_control: bool


FEATURES: Final[dict[str, Feature]] = {}


def feature(usual_size: int, *, has_control: bool = True) -> Callable[[Callable[[int], Work]], None]:
    return lambda prepare: FEATURES.update({prepare.__name__: Feature(prepare, usual_size, has_control)})


def flags(count: int) -> list[Flag]:
    return Flag.objects.bulk_create(Flag() for _ in range(count))


def request(method: str, path: str, *data: Any, **extra: Any) -> Work:
    client = Client()
    client.force_login(User.objects.get_or_create(username="admin", is_staff=True, is_superuser=True)[0])

    def send() -> None:
        status = getattr(client, method)(path, *data, **extra).status_code
        if status != (302 if path.startswith("/admin/") and method == "post" else 200):
            raise RuntimeError(f"{path} has the status {status}")

    return send


def task_rows(count: int, task: Any, **columns: Any) -> None:
    common = {"task_path": task.module_path, "backend_name": "default", "run_after": timezone.now()}
    arguments = {"args": [1], "kwargs": {}}
    DBTaskResult.objects.bulk_create(DBTaskResult(args_kwargs=arguments, **common, **columns) for _ in range(count))


def failed_rows(count: int, task: Any) -> None:
    task_rows(count, task, status="FAILED", worker_ids=["one"], started_at=timezone.now(), finished_at=timezone.now())


# Beside `default`


@feature(100)
def view_with_savepoints(size: int) -> Work:
    def view() -> None:
        for _ in range(size):
            with transaction.atomic():
                Visit.objects.create(flag=Flag.objects.create())

    return request("post", "/call/", function=view)


@feature(100)
def hooks(size: int) -> Work:
    def view() -> None:
        Flag.objects.create()
        for _ in range(size * 10):
            transaction.on_commit(int)

    return request("post", "/call/", function=view)


@feature(100)
def local_joins(size: int) -> Work:
    return lambda: [list(Comment.objects.filter(visit__note="none").select_related("visit")) for _ in range(size)]


@feature(1000)
def prefetch_across(size: int) -> Work:
    Visit.objects.bulk_create(Visit(flag_id=flag.pk) for flag in flags(size))
    return lambda: [visit.flag.name for visit in Visit.objects.prefetch_related("flag")]


@feature(100)
def admin_action(size: int) -> Work:
    selected = [flag.pk for flag in flags(size)]
    return request("post", "/admin/features/flag/", {"action": "use", "_selected_action": selected})


@feature(10)
def admin_inlines(size: int) -> Work:
    data = {"name": "new", "uses": 0, "visit_set-TOTAL_FORMS": size, "visit_set-INITIAL_FORMS": 0}
    return request("post", "/admin/features/flag/add/", data | {f"visit_set-{n}-note": "a" for n in range(size)})


@feature(200)
def loaddata(size: int) -> Work:
    def load() -> None:
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump([{"model": "features.flag", "pk": key, "fields": {}} for key in range(1, size + 1)], file)
            file.flush()
            call_command("loaddata", file.name, database=ALIAS, verbosity=0)

    return load


# Commands and the Log


@feature(20)
def calls_with_secret(size: int) -> Work:
    [flag] = flags(1)
    call = commands.use.propose if settings.HAS_RAFTLOG else transaction.atomic(commands.use_flag)
    return lambda: [call(flag.pk, password="secret") for _ in range(size)]


@feature(20, has_control=False)
def history(size: int) -> Work:
    since = raftlog.history().last_index
    for _ in range(size):
        commands.use.propose(0)
    return lambda: list(raftlog.history(since))


@feature(50, has_control=False)
def log_page(size: int) -> Work:
    for _ in range(50):
        flags(size)
    return request("get", "/admin/raftlog/cluster/log/")


@feature(50, has_control=False)
def log_search(size: int) -> Work:
    for _ in range(50):
        flags(size)
    return request("get", "/admin/raftlog/cluster/log/?q=flag")


# Tasks


@feature(100)
def enqueue(size: int) -> Work:
    return transaction.atomic(using=ALIAS)(lambda: [tasks.notify.enqueue(1) for _ in range(size)])


@feature(20)
def db_worker(size: int) -> Work:
    task_rows(size, tasks.notify)
    return partial(call_command, "db_worker", "--batch", "--no-startup-delay", "--no-reload", verbosity=0)


@feature(50, has_control=False)
def retrying(size: int) -> Work:
    failed_rows(size, tasks.notify)
    return retry_tasks.propose


@feature(10, has_control=False)
def settling(size: int) -> Work:
    failed_rows(size, tasks.pay)
    return retry_tasks.propose


@feature(2000, has_control=False)
def task_status(size: int) -> Work:
    task_rows(size, tasks.notify, status="SUCCESSFUL", started_at=timezone.now(), finished_at=timezone.now())
    task_rows(size, tasks.notify)
    return count_tasks


@feature(100, has_control=False)
def raft_tasks(size: int) -> Work:
    task_rows(size, tasks.notify, status="FAILED", worker_ids=["one"] * 3, finished_at=timezone.now())
    return partial(call_command, "raft", "tasks", "--json", stdout=io.StringIO())


def seconds_for(name: str, size: int) -> float:
    for model in (Comment, Visit, Flag, DBTaskResult):
        model._base_manager.all().delete()
    work = FEATURES[name].prepare(size)
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def main(names: list[str], scale: float) -> None:
    """Print the seconds of each feature at both sizes, after a run that has loaded its code."""
    results = {}
    for name, each in FEATURES.items():
        if (not names or name in names) and (each.has_control or settings.HAS_RAFTLOG):
            size = max(1, round(each.usual_size * scale))
            results[name] = [size, *[seconds_for(name, count) for count in (1, size, 10 * size)][1:]]
    print(json.dumps(results))
