"""How web servers run a process: as greenlets under gevent, and forked by uWSGI without Python's hooks."""

import secrets

import pytest

from tests import services
from tests.lone_process import run_alone
from tests.marks import ENGINES

pytestmark = pytest.mark.long("scenarios")

GEVENT = "from gevent import monkey; monkey.patch_all()\nimport gevent\n"
SETUP = """
import ctypes, faulthandler, os, signal, sys, threading, django
faulthandler.register(signal.SIGALRM, chain=True)
signal.alarm(50)  # ends a process that hangs, and shows where
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection, connections, transaction

def save(name):
    with transaction.atomic():
        Group.objects.filter(pk=Group.objects.create(name="new " + name).pk).update(name=name)

# Few migrations, because uWSGI's master starts and stops the node for each.
call_command("migrate", "contenttypes", verbosity=0)
call_command("migrate", "auth", "0001", verbosity=0)
"""

GREENLETS = """
def visit(number):
    with transaction.atomic():
        save(f"visitor {number}")
        gevent.sleep(0.01)  # the others run while this one holds its locks
    connection.close()

gevent.joinall([gevent.spawn(visit, number) for number in range(8)], raise_error=True)
print(Group.objects.filter(name__startswith="visitor").count())
"""

MASTER = """
import os, sys, types
master = os.getpid()
sys.modules["uwsgi"] = types.SimpleNamespace(worker_id=lambda: int(os.getpid() != master), masterpid=lambda: master)
"""

UWSGI = """
save("master")  # opens a session, which no worker may use
assert threading.active_count() == 1, f"these would run during the fork: {threading.enumerate()}"
if connection.vendor == "postgresql":
    connections.close_all()
for number in range(2):
    if (worker := ctypes.PyDLL(None).fork()) == 0:
        signal.alarm(30)
        request = threading.Thread(target=save, args=[f"worker {number}"])
        request.start()
        request.join()
        save(f"main thread {number}")  # with the connection that it inherited
        sys.stderr.flush()
        os._exit(0)
    os.waitpid(worker, 0)
print(*Group.objects.order_by("pk").values_list("name", flat=True), sep=", ")
"""

NATIVE_THREADS = """
most = 0
for number in range(30):
    Group.objects.create(name=f"master {number}")
    most = max(most, len(os.listdir("/proc/self/task")))
print(most)
"""

INTERRUPTED = """
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
holder, timed_out, following = (WriteLock(os.environ["DATABASE"], in_memory=False) for _ in range(3))
open(os.environ["DATABASE"], "w").close()
holder.take(skip_queue=True)
with gevent.Timeout(0.01, False):
    timed_out.take()  # first in the queue when it gives up
holder.release()
with gevent.Timeout(20):
    following.take()
print(timed_out.held, following.held)
"""

SILENT_NODE = """
import socket
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.status.requests import GetStatus
from raftlog.raft.transport.client import NodeClient
server = socket.create_server(("127.0.0.1", 0))
client = NodeClient(f"ws://127.0.0.1:{server.getsockname()[1]}", [b"k" * 32], "cluster", connect_timeout=2)
try:
    with gevent.Timeout(20):
        client.send(GetStatus())
except NodeUnavailable as error:
    print(error)
"""


@pytest.fixture(params=ENGINES)
def settings_text(request):
    if request.param == "sqlite3":
        yield ""
        return
    database = services.postgresql("public")
    import psycopg

    name = f"web_{secrets.token_hex(4)}"
    server = {key.lower(): database[key] for key in ("HOST", "PORT", "USER")}
    with psycopg.connect(**server, dbname=database["NAME"], autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
        database |= {"ENGINE": "raftlog.backends.postgresql", "NAME": name}
        yield f"DATABASES = {{'default': {database!r}}}"
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_greenlets_write_at_the_same_time(tmp_path, settings_text):
    done = run_alone(tmp_path, GEVENT + SETUP + GREENLETS, apps=[], settings=settings_text)
    assert done.stdout.strip() == "8", done.stderr


def test_workers_that_were_forked_without_hooks_write(tmp_path, settings_text):
    done = run_alone(tmp_path, MASTER + SETUP + UWSGI, apps=[], settings=settings_text)
    assert done.stdout.strip() == "master, worker 0, main thread 0, worker 1, main thread 1", done.stderr


def test_the_threads_of_uwsgis_master_have_exited_after_each_write(tmp_path):
    done = run_alone(tmp_path, MASTER + SETUP + NATIVE_THREADS, apps=[])
    assert done.stdout.strip() == "1", done.stderr


def test_a_greenlet_that_stops_waiting_leaves_the_queue_of_writers(tmp_path):
    done = run_alone(tmp_path, GEVENT + "import os" + INTERRUPTED, apps=[])
    assert done.stdout.strip() == "False True", done.stderr


def test_a_greenlet_does_not_wait_forever_for_a_silent_node(tmp_path):
    done = run_alone(tmp_path, GEVENT + SILENT_NODE, apps=[])
    assert "no answer within the time limit" in done.stdout, done.stderr
