"""The host's write lock: threads and processes write one after the other.

Rule: host's write lock.
"""

import gc
import os
import signal
import sqlite3
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from django.db import transaction

from raftlog.backends.sqlite3.locks import write_lock
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from raftlog.exceptions.database import DatabaseLocked
from tests.waiting import wait_until

ALIAS = "replicated"


def in_threads(count, work):
    errors = []

    def run():
        try:
            work()
        except Exception as error:  # noqa: BLE001 (it fails the test, in its own thread)
            errors.append(error)

    threads = [threading.Thread(target=run, daemon=True) for _ in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()
    assert errors == []


def test_many_threads_increment_one_row(make_database):
    database = make_database()
    database.run("INSERT INTO worded VALUES ('total', 0)")

    def work():
        connection = database.connection.copy()
        try:
            for number in range(10):
                with connection.cursor() as cursor:
                    if number % 2:
                        cursor.execute("UPDATE worded SET n = n + 1 WHERE word = 'total'")
                        continue
                    cursor.execute("BEGIN")
                    cursor.execute("UPDATE worded SET n = n + 1 WHERE word = 'total'")
                    cursor.execute("SELECT n FROM worded")
                    cursor.execute("COMMIT")
        finally:
            connection.close()

    in_threads(4, work)
    assert database.run("SELECT n FROM worded") == [(40,)]
    database.assert_equal()


def test_the_write_lock_passes_between_processes(tmp_path):
    path = tmp_path / "db.sqlite3"
    mine = WriteLock(str(path), in_memory=False)
    mine.take()
    code = (
        "from raftlog.backends.sqlite3.locks.write_lock import WriteLock\n"
        f"write_lock = WriteLock({str(path)!r}, in_memory=False)\n"
        "print('asks', flush=True); write_lock.take(); print('has it', flush=True); input()"
    )
    command = [sys.executable, "-c", code]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as other:
        assert other.stdout.readline() == "asks\n"
        assert mine.holder_pid() == os.getpid()
        mine.release()
        assert other.stdout.readline() == "has it\n"
        assert mine.holder_pid() == other.pid
        other.kill()  # the kernel gives the write lock of a dead process back
        other.wait()
        mine.take()
    mine.close()


@pytest.mark.parametrize("is_same_container", [True, False])
def test_a_pid_from_another_container_is_not_offered_for_kill(tmp_path, monkeypatch, is_same_container):
    lock = WriteLock(str(tmp_path / "db.sqlite3"), in_memory=False)
    lock.take()
    lock.waiting_since = -60.0
    monkeypatch.setattr(f"{WriteLock.__module__}.is_stopped", lambda pid: True)
    if not is_same_container:
        monkeypatch.setattr(f"{WriteLock.__module__}.pid_namespace", lambda: 1)
    problem = lock.waits_for()
    reason = problem.text
    lock.close()
    assert ("kill -9" in reason, "another container" in reason) == (is_same_container, not is_same_container)
    assert problem.code == ("write_lock_held" if is_same_container else "apply_fails")


WRITER = """
import sys
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
write_lock = WriteLock(sys.argv[1], in_memory=False)
print("asks", flush=True)
write_lock.take()
print("has it", flush=True)
sys.stdin.readline()
write_lock.release()
"""


class Writer:
    """Another process that takes the write lock, and releases it when the test says so."""

    def __init__(self, path) -> None:
        command = [sys.executable, "-c", WRITER, str(path)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout.readline() == "asks\n"

    def has_it(self) -> bool:
        return self.process.stdout.readline() == "has it\n"

    def end(self) -> None:
        self.process.communicate("\n", timeout=30)


def is_blocked(pid, path="") -> bool:
    """Whether the process waits in flock(), for the lock of this file or of any. The kernel lists it."""
    file = f":{os.stat(path).st_ino} " if path else ""
    lines = Path("/proc/locks").read_text().splitlines()
    return any(line.split()[1] == "->" and f" {pid} " in line and file in line for line in lines)


needs_proc = pytest.mark.skipif(not Path("/proc/locks").exists(), reason="needs /proc/locks")


@pytest.mark.slow
@needs_proc
def test_the_state_machine_goes_before_writers_that_wait(tmp_path):
    path = tmp_path / "db.sqlite3"
    first = WriteLock(str(path), in_memory=False)
    first.take()
    writers = [Writer(path) for _ in range(3)]
    wait_until(lambda: all(is_blocked(writer.process.pid) for writer in writers))
    apply = WriteLock(str(path), in_memory=False)
    apply.goes_first = True
    thread = threading.Thread(target=apply.take, daemon=True)
    thread.start()
    wait_until(lambda: apply.waiting_since)
    wait_until(lambda: is_blocked(os.getpid()))
    first.release()
    thread.join(30)
    assert apply.held  # no writer was first: it would still hold the lock
    apply.release()
    for writer in writers:
        assert writer.has_it()
        writer.end()
    first.close()
    apply.close()


def test_the_holder_of_the_clusters_write_lock_goes_before_the_queue_and_a_wait_can_time_out(tmp_path):
    """The writers in the queue would wait for this holder at their commits anyway."""
    queued, holder, late = (WriteLock(str(tmp_path / "db.sqlite3"), in_memory=False) for _ in range(3))
    queued._queue.take()
    assert holder.take(0.0, skip_queue=True)
    queued.close()
    assert not late.take(0.01)
    assert not queued.take(0.01)  # `late` has left the queue
    holder.close()
    assert late.take(0.0)
    late.close()


@needs_proc
def test_a_holder_that_is_stopped_is_named(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.locks.write_lock.LONG_WAIT", 0.2)
    path = tmp_path / "db.sqlite3"
    writer = Writer(path)
    assert writer.has_it()
    os.kill(writer.process.pid, signal.SIGSTOP)
    apply = WriteLock(str(path), in_memory=False)
    apply.goes_first = True
    assert apply.waits_for() is None
    thread = threading.Thread(target=apply.take, daemon=True)
    thread.start()
    try:
        wait_until(apply.waits_for)
        assert f"process {writer.process.pid} for" in apply.waits_for().text
        assert f"it is stopped: kill -CONT {writer.process.pid}" in apply.waits_for().text
        wait_until(lambda: f"process {writer.process.pid}" in caplog.text)
    finally:
        os.kill(writer.process.pid, signal.SIGCONT)
    writer.end()
    thread.join(30)
    assert apply.held
    assert apply.waits_for() is None
    apply.close()


def test_a_forked_child_leaves_its_parents_write_lock_alone(tmp_path):
    write_lock = WriteLock(str(tmp_path / "db.sqlite3"), in_memory=False)
    write_lock.take()
    pid = os.fork()
    if not pid:
        try:
            assert not write_lock.held
            write_lock.close()
            other = WriteLock(str(tmp_path / "db.sqlite3"), in_memory=False)
            os._exit(0 if not other._write_lock.try_take() else 1)
        finally:
            os._exit(2)
    _, status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    assert write_lock.held
    write_lock.close()


def test_the_write_lock_of_a_connection_that_nobody_closed_is_released(make_database):
    database = make_database()

    def work():
        with database.connection.copy().cursor() as cursor:
            cursor.execute("BEGIN")
            cursor.execute("INSERT INTO plain VALUES (1, 1)")

    in_threads(1, work)
    gc.collect()

    def another():
        with database.connection.copy().cursor() as cursor:
            cursor.execute("INSERT INTO plain VALUES (2, 2)")

    in_threads(1, another)
    assert database.run("SELECT a FROM plain") == [(2,)]


@pytest.mark.parametrize("name", ["db.sqlite3", "file:locked?mode=memory&cache=shared"])
def test_in_a_test_database_a_writer_waits_for_the_timeout_and_can_continue_afterwards(make_database, name):
    database = make_database(name, timeout=0.01)
    other = database.connection.copy()
    with other.cursor() as cursor, transaction.atomic(ALIAS):
        cursor.execute("BEGIN IMMEDIATE")
        with pytest.raises(DatabaseLocked, match=r"^database is locked: .* waits for 0\.01 s"):
            database.run("INSERT INTO plain VALUES (1, 1)")
        cursor.execute("COMMIT")
        database.run("INSERT INTO plain VALUES (2, 2)")
    other.close()
    assert database.run("SELECT a FROM plain") == [(2,)]


def test_a_user_without_write_permission_gets_a_clear_error(tmp_path, monkeypatch):
    def refused(path, database):
        raise PermissionError(13, "Permission denied", path)

    monkeypatch.setattr(write_lock, "open_beside", refused)
    with pytest.raises(sqlite3.OperationalError, match=r"readonly database: .*db-write-lock-queue.*chmod g\+w"):
        write_lock.WriteLock(f"{tmp_path}/db", in_memory=False).take()


@pytest.mark.parametrize("is_state_machine", [False, True])
def test_a_holder_can_tell_whether_anybody_waits(tmp_path, is_state_machine):
    (database := tmp_path / "db.sqlite3").touch()
    holder, other = (WriteLock(str(database), in_memory=False) for _ in range(2))
    other.goes_first = is_state_machine
    assert holder.take(skip_queue=True)
    assert not holder.has_waiters()
    waiting = threading.Thread(target=other.take, daemon=True)
    waiting.start()
    wait_until(holder.has_waiters)
    holder.close()
    waiting.join(60)
    assert other.held
    other.close()
