"""A node in a container: with a program of its own, or beside an application in another container."""

import os
import shlex
import signal
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest

from raftlog.operations.ask import fetch_status, is_listening
from raftlog.operations.status.probe_paths import LIVEZ, READYZ
from raftlog.raft.coordinator.lock_table import LEASE
from tests import services
from tests.hosts import TIMEOUT, HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

PRELUDE = """
import itertools, os, signal, sys, time
import raftlog
from django.contrib.auth.models import Group
from django.core.signals import request_finished, request_started
from django.db import transaction

def write():
    Group.objects.create(name=os.urandom(8).hex())

def pause():
    print("paused", flush=True)
    input()
"""


@pytest.fixture(scope="module")
def migrated(tmp_path_factory):
    options, settings = {"SHUTDOWN_TIMEOUT": 2 * TIMEOUT}, "tests.contrib.locks.locks_settings"
    with HostCluster(1, tmp_path_factory.mktemp("host"), settings_module=settings, options=options) as cluster:
        cluster.begin()
        cluster["a"].stop()
        yield cluster["a"]


@pytest.fixture
def host(migrated):
    """A migrated host whose node is not running."""
    yield migrated
    migrated.kill()
    wait_until(lambda: not is_listening(migrated.settings))


@pytest.fixture
def container():
    """The beginning of a command line that runs a program as process 1."""
    command = [services.program("unshare"), "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run([*command, "true"], check=False).returncode:
        pytest.skip("this user cannot create a PID namespace")
    return command


@contextmanager
def running(host, *command):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, env=host.environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def shell(host, code):
    return [*host.command, "shell", "-v", "0", "-c", PRELUDE + code]


def raft_run(host, *program, prefix=()):
    return running(host, *prefix, *host.command, "raft", "run", "--", *program)


def read_until(process, text):
    output = ""
    while text not in output:
        line = process.stdout.readline()
        assert line, f"{text!r} is not in the output:\n{output}"
        output += line


def probe(host, path):
    with closing(HTTPConnection(*host.settings.bind, timeout=TIMEOUT)) as connection:
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        except OSError:
            return 0


def start(host):
    host.start()
    wait_until(lambda: probe(host, READYZ) == 200)


# raft run -- PROGRAM

REPORTS_SIGNALS = """
import subprocess
worker = subprocess.Popen(["sleep", "600"], preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_IGN))
for name in ("SIGHUP", "SIGUSR1", "SIGINT", "SIGQUIT", "SIGTERM"):
    signal.signal(getattr(signal, name), lambda *_, name=name: os.write(1, f"got {name}\\n".encode()))
print("paused", flush=True)
import select
while not select.select([0], [], [], 0.05)[0]:
    pass
write()
sys.exit(7 if worker.poll() is None else 8)
"""
WAITS = ("sh", "-c", "trap 'echo terminated; exit 0' TERM; echo paused; while :; do sleep 0.05; done")


def test_only_the_program_gets_the_signals_and_its_exit_code_is_passed_on(host):
    with raft_run(host, *shell(host, REPORTS_SIGNALS)) as process:
        read_until(process, "paused")
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
            process.send_signal(number)
            read_until(process, f"got {number.name}")
        assert probe(host, READYZ) == 200
        output, _ = process.communicate("\n", TIMEOUT)  # the output ends only when the worker is gone too
        assert process.returncode == 7, output
    assert not is_listening(host.settings)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGKILL, 137), (signal.SIGTERM, 2)])
def test_the_program_is_terminated_if_the_node_ends(host, number, code):
    with raft_run(host, *WAITS) as process:
        read_until(process, "paused")
        os.kill(fetch_status(host.settings, timeout=TIMEOUT).pid, number)
        read_until(process, "terminated")
        assert process.wait(TIMEOUT) == code


def test_the_node_and_the_program_end_if_their_parent_is_killed(host):
    with raft_run(host, *WAITS) as process:
        read_until(process, "paused")
        process.kill()
        assert "terminated" in process.communicate(timeout=TIMEOUT)[0]
    assert not is_listening(host.settings)


@pytest.mark.parametrize(("mode", "starts_node"), [(0o600, False), (0o700, True)])
def test_a_program_that_cannot_be_started_gives_127(host, tmp_path, mode, starts_node):
    program = tmp_path / "program"
    program.write_text("#!/no/such/interpreter\n")
    program.chmod(mode)
    with raft_run(host, str(program)) as process:
        output, _ = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, "listening on" in output) == (127, starts_node), output


def test_the_program_does_not_start_on_the_node_of_another_process(host):
    start(host)
    with raft_run(host, "true") as process:
        read_until(process, "true was not started")
        assert process.wait(TIMEOUT) == 1


def test_a_node_whose_peers_do_not_resolve_says_so_is_live_and_stops_without_its_program(tmp_path):
    with HostCluster(1, tmp_path) as cluster:
        host = cluster["a"]
        host.directory.mkdir(exist_ok=True)
        host.environment["RAFTLOG_MEMBERS"] = f"a={host.address},b=ws://b.invalid:1"
        with raft_run(host, "true") as process:
            read_until(process, "WARNING raftlog.transport: a cannot connect to b: the name b.invalid does not resolve")
            read_until(process, "true starts once the node is ready")
            assert (probe(host, LIVEZ), probe(host, READYZ)) == (200, 503)
            process.terminate()
            read_until(process, "true was not started")
            assert process.wait(TIMEOUT) == 128 + signal.SIGTERM


def test_as_process_1_it_collects_orphans_and_receives_sigterm(host, container):
    script = "orphan=$(sleep 0.1 & echo $!); while [ -e /proc/$orphan ]; do sleep 0.05; done; kill 1; exec sleep 600"
    with raft_run(host, "sh", "-c", script, prefix=container) as process:
        output, _ = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 128 + signal.SIGTERM, output


# An entry point that migrates under a lock

MIGRATES = """
from django.db import connection
with connection.schema_editor() as editor:
    editor.execute("CREATE TABLE slow (id integer PRIMARY KEY)")
    write()
    pause()
    editor.execute("DROP TABLE slow")
"""
CLAIMS = "SELECT token IS NOT NULL FROM raftlog_locks_claim WHERE name = 'deploy'"


def migration(host):
    return [*host.command, "raft", "lock", "deploy", "--ttl", "3600", "--", *shell(host, MIGRATES)]


def entry_point(host):
    return "sh", "-ec", f"false || {shlex.join(migration(host))}; exec echo the site is served"


def stop_entry_point(process):
    process.terminate()
    assert process.wait(30) == 128 + signal.SIGTERM  # Kubernetes would kill it then
    assert "the site is served" not in process.stdout.read()


def test_one_sigterm_ends_a_migration_and_releases_its_lock(host):
    with raft_run(host, *entry_point(host)) as process:
        read_until(process, "paused")
        assert host.query(CLAIMS) == [(True,)]
        stop_entry_point(process)
    assert host.query(CLAIMS) == []
    assert host.query("SELECT name FROM sqlite_master WHERE name = 'slow'") == []


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_one_sigterm_ends_the_wait_for_a_migration_and_the_lock_does_not_go_to_the_waiter(tmp_path, role):
    with HostCluster(3, tmp_path, settings_module="tests.contrib.locks.locks_settings") as cluster:
        cluster.begin()
        holder, waiter = cluster.followers
        waiter.stop()
        *arguments, script = entry_point(waiter)
        with raft_run(waiter, *arguments, f"echo paused; read line; {script}") as waiting:
            read_until(waiting, "paused")
            if role == "leader":
                holder.manage("raft", "transfer", waiter.node_id)
            with running(holder, *migration(holder)) as migrating:
                read_until(migrating, "paused")
                print(file=waiting.stdin, flush=True)
                read_until(waiting, "raft locks --release deploy")
                stop_entry_point(waiting)
                migrating.communicate("\n", TIMEOUT)
        wait_until(lambda: (True,) not in holder.query(CLAIMS), "the lock is free", timeout=10)


# A node in a container of its own

OPEN_WORK = {
    "request": "request_started.send(None); pause(); write(); request_finished.send(None)",
    "transaction": "with transaction.atomic(): Group.objects.count(); pause(); write()",
    "manual transaction": "transaction.set_autocommit(False); write(); pause(); transaction.commit()",
    "lock": "from raftlog.contrib.locks import lock\nwith lock('report'): pause(); write()",
    "block": "with raftlog.delay_shutdown(): pause(); write()",
    "raft lock": "from django.core.management import call_command\n"
    "call_command('raft', 'lock', 'report', '--', 'sh', '-c', 'echo paused; read line')",
}


def ask_to_stop(host):
    host.log_file.write_text("")
    host.send_signal(signal.SIGTERM)
    wait_until(lambda: "before it stops" in host.output() or not host.is_running)


@pytest.mark.parametrize("kind", OPEN_WORK)
def test_a_node_lets_open_work_finish(host, kind):
    start(host)
    with running(host, *shell(host, f"{OPEN_WORK[kind]}\nprint('finished'); pause()")) as application:
        read_until(application, "paused")
        ask_to_stop(host)
        assert (probe(host, LIVEZ), probe(host, READYZ)) == (200, 503)
        print(file=application.stdin, flush=True)
        read_until(application, "finished")
        assert host.wait(TIMEOUT) == 0


def test_ctrl_c_ends_the_wait(host):
    start(host)
    with running(host, *shell(host, OPEN_WORK["block"])) as application:
        read_until(application, "paused")
        ask_to_stop(host)
        host.send_signal(signal.SIGINT)
        assert host.wait(TIMEOUT) == 0


KEEPS_THE_GIL = f"""
with transaction.atomic():
    write()
    pause()
    max(itertools.takewhile((time.monotonic() + {2 * LEASE}).__gt__, iter(time.monotonic, 0)))
    write()
print("committed")
"""
WAITS_TO_WRITE = """
from django.db import connection
connection.cursor().execute("PRAGMA busy_timeout = 120000")
pause()
with transaction.atomic():
    write()
print("committed")
"""


def test_a_busy_transaction_keeps_its_write_lock_although_the_node_cannot_see_its_pid(host, container):
    with running(host, *container, *host.command, "raft", "run"):
        wait_until(lambda: probe(host, READYZ) == 200)
        with (
            running(host, *container, *shell(host, KEEPS_THE_GIL)) as busy,
            running(host, *shell(host, WAITS_TO_WRITE)) as other,
        ):
            for process in (busy, other):
                read_until(process, "paused")
            for process in (busy, other):
                print(file=process.stdin, flush=True)
            for process in (busy, other):
                read_until(process, "committed")
