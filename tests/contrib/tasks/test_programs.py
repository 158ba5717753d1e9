"""The time limit kills the attempt's programs before its locks are released, and no others."""

import sys

import pytest

from tests.contrib.tasks.project import run_project

pytestmark = [pytest.mark.long("deployment"), pytest.mark.skipif(sys.platform != "linux", reason="it adopts orphans")]

# Each program inherits an exclusive flock(), so the file `busy` is free exactly when all of them have ended.
JOBS = """
import asyncio, fcntl, multiprocessing, os, subprocess, threading, time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from django.tasks import task
from raftlog.contrib.locks import api, lock
from raftlog.contrib.tasks import repeatable

BUSY = Path(__file__).with_name("busy")
pool = ThreadPoolExecutor(1)
pool.submit(int).result()
free_at_release = []
kept = []

def is_free():
    with BUSY.open("w") as file, suppress(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False

def end(block, end=api._Block.end):
    free_at_release.append(is_free())
    end(block)

api._Block.end = end

def start(script, **options):
    with BUSY.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, pass_fds=[file.fileno()], **options)

def hang(script="sleep 100 & wait", **options):
    start(script, **options).communicate()

def in_thread():
    thread = threading.Thread(target=hang)
    thread.start()
    thread.join()

def in_process():
    process = multiprocessing.get_context("forkserver").Process(target=time.sleep, args=[100])
    process.start()
    kept.append(process)
    process.join()

def swallowing():
    with suppress(BaseException):
        hang()

def again_in_cleanup():
    try:
        hang()
    finally:
        start("sleep 100")

def forever():
    while True:
        with suppress(BaseException):
            hang()

WAYS = {
    "deaf": lambda: hang("trap '' TERM INT HUP; sleep 100 & wait"),
    "orphan": lambda: hang("setsid sleep 100 &", env={"PATH": os.defpath}),
    "session": lambda: hang(start_new_session=True),
    "forking": lambda: hang("for each in $(seq 1000); do sleep 100 & sleep 0.05; done"),
    "in_pool": lambda: pool.submit(hang).result(),
    "left_by_pool": lambda: pool.submit(start, "sleep 100").result().wait(),
    "forever_in_pool": lambda: pool.submit(forever).result(),
} | globals()

@task
@repeatable(time_limit=1)
def hangs(way):
    with lock("file"):
        WAYS[way]()

@task
@repeatable(time_limit=1)
async def awaits(way):
    async with lock("file"):
        program = start("sleep 100 & wait")
        if way == "blocking":
            program.wait()
        with suppress(asyncio.CancelledError if way == "swallowing" else ()):
            await asyncio.sleep(100)

@task
@repeatable
def succeeds(script):
    kept.append(subprocess.Popen(["sh", "-c", script]))
    os.waitid(os.P_PID, kept[-1].pid, os.WEXITED | os.WNOWAIT)
"""
CHECK = """
import psutil

def check(task, way, work=work):
    jobs.free_at_release.clear()
    result = task.enqueue(way)
    work()
    result.refresh()
    assert result.status == "FAILED" and "Time" in result.errors[0].exception_class_path, (way, result.errors)
    with jobs.lock("file", timeout=10):
        assert jobs.is_free() and all(jobs.free_at_release), way
"""


def test_the_programs_have_ended_when_the_lock_is_released(tmp_path):
    program = """
ways = "hang deaf orphan session forking in_thread in_pool left_by_pool swallowing again_in_cleanup"
for way in ways.split():
    check(jobs.hangs, way)
for way in ("sleeping", "blocking", "swallowing"):
    check(jobs.awaits, way)
"""
    run_project(tmp_path, JOBS, CHECK + program)


def test_a_worker_without_the_alarm_kills_them_too(tmp_path):
    program = """
import signal
signal.signal(signal.SIGALRM, print)  # as unavailable as under --reload
check(jobs.hangs, "hang")
"""
    run_project(tmp_path, JOBS, CHECK + program)


def test_multiprocessing_loses_its_processes_and_keeps_working(tmp_path):
    program = """
for _ in range(2):  # the second attempt uses the fork server of the first
    check(jobs.hangs, "in_process")
assert [process.exitcode for process in jobs.kept] == [-9, -9]
"""
    run_project(tmp_path, JOBS, CHECK + program)


def test_a_worker_that_ends_leaves_no_program(tmp_path):
    run_project(tmp_path, JOBS, "jobs.hangs.enqueue('forever_in_pool'); work()", status=1)
    run_project(tmp_path, JOBS, "assert jobs.is_free() and rows.get().status == 'FAILED'")


@pytest.mark.parametrize(
    "attempt", ["check(jobs.hangs, 'beside')", "pytest.raises(TaskTimedOut, jobs.hangs.call, 'beside')"]
)
def test_earlier_programs_and_those_of_unrelated_threads_survive(tmp_path, attempt):
    program = f"""
import pytest, queue, subprocess, threading
from raftlog.contrib.tasks.time_limit import TaskTimedOut

pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
earlier = subprocess.Popen(["sh", "-c", "read line; cat; echo $?"], **pipes)
has_begun, started = threading.Event(), queue.Queue()

def unrelated():
    has_begun.wait()
    started.put(subprocess.Popen(["cat"], **pipes))
    threading.Event().wait()

def beside():
    earlier.stdin.write("start a child\\n")
    has_begun.set()
    jobs.hang()

threading.Thread(target=unrelated, daemon=True).start()
jobs.WAYS["beside"] = beside
{attempt}
assert jobs.is_free() and all(jobs.free_at_release)
assert [each.communicate("alive")[0] for each in (earlier, started.get())] == ["alive0\\n", "alive"]
"""
    run_project(tmp_path, JOBS, CHECK + program)


def test_an_attempt_in_time_keeps_its_programs_and_exit_codes_and_leaves_no_zombie(tmp_path):
    program = """
from tests.waiting import wait_until

jobs.succeeds.enqueue("sleep 100 & exit 3")
work()
assert jobs.kept[0].wait() == 3
[orphan] = psutil.Process().children()
assert orphan.status() != psutil.STATUS_ZOMBIE
orphan.kill()
wait_until(lambda: orphan.status() == psutil.STATUS_ZOMBIE, "the orphan has ended")
jobs.succeeds.enqueue("true")
work()
assert not orphan.is_running()
"""
    run_project(tmp_path, JOBS, CHECK + program)
