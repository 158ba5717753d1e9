import contextlib
import multiprocessing
import os
import resource
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from django.db import connection, transaction
from sequences import get_next_value

from raftlog import command
from raftlog.conf import load_settings


class Declined(Exception):
    pass


def run(sql, *parameters):
    with connection.cursor() as cursor:
        cursor.execute(sql, parameters or None)
        return cursor.fetchall() if cursor.description else None


def path_of(name):
    return load_settings().data_dir / name


def leave_mark(name):
    with path_of(name).open("a") as file:
        file.write("x")


def mark_when_released(name):
    """A hook that hangs until a test creates a file."""
    while not path_of(f"release {name}").exists():
        time.sleep(0.02)
    leave_mark(f"hook of {name}")


@command(raises=[Declined])
def add(*, name: str, parent: int | None = None, declines: bool = False, hangs: bool = False) -> int:
    [[key]] = run("INSERT INTO errand (name, parent) VALUES (%s, %s) RETURNING id", name, parent)
    transaction.on_commit(lambda: mark_when_released(name) if hangs else leave_mark(f"hook of {name}"))
    if declines:
        raise Declined(name)
    return key


def loop():
    while True:
        pass


def loop_and_catch():
    while True:
        with contextlib.suppress(BaseException):
            loop()


def raise_another():
    try:
        loop()
    finally:
        raise ValueError("instead of the interruption")


def abort():
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.abort()


def fork():
    if pid := os.fork():
        os.waitpid(pid, 0)


def wait_for_thread():
    with ThreadPoolExecutor(1) as pool:  # the end of this block waits again
        pool.submit(time.sleep, 3600).result()


def terminate_child():
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[3600])
    child.start()
    while child.is_alive():
        child.terminate()
        child.join(0.02)


def keep_generator():
    """The next call of this ends the atomic() block of the last one."""

    def rows():
        with transaction.atomic():
            yield 1

    kept[:] = [rows()]
    next(kept[0])


kept = []
ENDLESS_QUERY = "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT 1 FROM up) SELECT count(*) FROM up"
WAYS = {
    "loop": loop,
    "sleep": lambda: time.sleep(3600),
    "query": lambda: run(ENDLESS_QUERY),
    "catch": loop_and_catch,
    "raise another": raise_another,
    "exit": lambda: os._exit(0),
    "kill": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "abort": abort,
    "memory": lambda: bytearray(1 << 60),
    "fork": fork,
    "thread": wait_for_thread,
    "terminate": terminate_child,
    "generator": keep_generator,
    "freeze": lambda: os.kill(os.getpid(), signal.SIGSTOP),
    "alarm": lambda: signal.alarm(1),
}


@command(time_limit=0.5)
def misbehave(way: str) -> None:
    add(name=way)
    WAYS[way]()


@command(time_limit=0.5)
def misbehave_once(way: str) -> None:
    add(name=f"once {way}")
    if not path_of(f"once {way}").exists():
        leave_mark(f"once {way}")
        WAYS[way]()


@command
def process_ids() -> list[int]:
    """Those of the worker and the fork server."""
    return [os.getpid(), os.getppid()]


@command(time_limit=120)
def wait_for(name: str) -> int:
    """Runs until a test creates a file on the leader. Returns the worker's process ID."""
    add(name=name)
    leave_mark(f"start of {name}")
    while not path_of(f"release {name}").exists():
        time.sleep(0.02)
    return os.getpid()


@command
def run_sql(*, sql: str) -> list | None:
    return run(sql)


@command
def number() -> int:
    return get_next_value("invoice")


@command(time_limit=0.5)
def lock_errands() -> None:
    run("LOCK errand")


@command(time_limit=60)
def end_node(name: str) -> None:
    """Does what Kubernetes does to a container that has run out of memory."""
    add(name=name)
    leave_mark(f"start of {name}")
    os.kill(int(path_of("lock").read_text().split()[0]), signal.SIGKILL)
    time.sleep(60)
