"""A process forks while it uses its database. There is one voter and no `raft run`, so the process may be the node.

SQLite keeps its locks partly in the process's memory and partly in the kernel. A fork copies only the first part.
"""

from __future__ import annotations

import os
import shutil

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")

# Each script begins with this. A script prints its last line only if no write was lost.
BEGIN = """
import os, signal, subprocess, sys, threading, time, django
django.setup()
from django.core.management import call_command
from django.db import connections
from django.db.models import F
from raftlog import command
from sequences.models import Sequence

@command
def add(*, count: int) -> int:
    views, _ = Sequence.objects.get_or_create(name="views", defaults={"last": 0})
    Sequence.objects.filter(name="views").update(last=F("last") + count)
    return views.last + count

def views():
    return Sequence.objects.get(name="views").last

call_command("migrate", verbosity=0)
"""


@pytest.fixture(scope="module")
def migrated(tmp_path_factory):
    """The directory of a project whose tables are made, which is slow."""
    directory = tmp_path_factory.mktemp("project")
    done = run_alone(directory, BEGIN, apps=["sequences"])
    assert done.returncode == 0, done.stderr
    return directory


BESIDE_A_WRITER = """
is_over, added = threading.Event(), 0

def write():
    global added
    while not is_over.is_set():
        add.propose(count=1)
        added += 1

writer = threading.Thread(target=write, daemon=True)
writer.start()
for number in range(8):
    time.sleep(number * 0.007)  # at another moment of a write each time
    child = os.fork()
    if child == 0:
        signal.alarm(20)  # one that hangs does not stay behind
        add.propose(count=1000)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, "the child could not write"
is_over.set()
writer.join()
assert views() == 8_000 + added, (views(), added)
print("as many as were added")
"""

BESIDE_TRANSACTIONS = """
from django.db import transaction
is_over, made = threading.Event(), []

def write():
    while not is_over.is_set():
        with transaction.atomic():
            Sequence.objects.create(name=f"parent {len(made)}", last=1)
            Sequence.objects.filter(name=f"parent {len(made)}").update(last=2)
        made.append(1)

writer = threading.Thread(target=write, daemon=True)
writer.start()
for number in range(3):
    time.sleep(number * 0.007)  # at another moment of a transaction each time
    child = os.fork()
    if child == 0:
        signal.alarm(20)  # one that hangs does not stay behind
        Sequence.objects.create(name=f"child {number}", last=1)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, "the child could not write"
is_over.set()
writer.join()
assert Sequence.objects.count() == 3 + len(made), (Sequence.objects.count(), len(made))
print("a row for each")
"""

IN_A_TRANSACTION = """
from django.db import transaction
add.propose(count=1)
answers = []
with transaction.atomic():
    Sequence.objects.create(name="mine", last=1)
    other = threading.Thread(target=lambda: answers.append(add.propose(count=1)))
    other.start()
    time.sleep(0.3)  # it waits for this transaction, and the fork would wait for it
    child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
other.join()
print("both written", answers, Sequence.objects.get(name="mine").last)
"""

OUTLIVES_ITS_PARENT = """
add.propose(count=1)
assert views() == 1  # the connection is open
if os.fork():
    os._exit(0)
signal.alarm(40)
time.sleep(0.5)  # the parent has ended: nobody but this process has the database open
script = "import sqlite3, sys; print(sqlite3.connect(sys.argv[1]).execute('CREATE TABLE x%d (y)' % int(sys.argv[2])))"
for number in range(5):
    run = [sys.executable, "-c", script, os.environ["DATABASE"], str(number)]
    subprocess.run(run, check=True, capture_output=True)
    assert views() == number + 1
    add.propose(count=1)
print("read and written", views())
"""


CLOSED_BEFORE = OUTLIVES_ITS_PARENT.replace("if os.fork", "connections.close_all()  # as before any fork\nif os.fork")


BESIDE_A_FIRST_WRITE = """
import importlib.machinery, os, signal, sys, threading, time, django
at_fork = []
os.register_at_fork(before=lambda: at_fork and at_fork.pop()())  # the first that is registered is called last
django.setup()
from raftlog import command
from sequences.models import Sequence

@command
def add(*, key: str) -> None:
    Sequence.objects.create(name=key, last=1)

loads = threading.Event()

class SlowDisk:
    @staticmethod
    def find_spec(name, path, target=None):
        if name == "raftlog.node.one_voter":
            sys.meta_path.remove(SlowDisk)
            loads.set()
            spec = importlib.machinery.PathFinder.find_spec(name, path)
            execute = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (time.sleep(0.5), execute(module))
            return spec

sys.meta_path.insert(0, SlowDisk)
writer = threading.Thread(target=lambda: add.propose(key="parent"))

def write():
    writer.start()
    loads.wait(1)
    time.sleep(0.1)  # the module is among sys.modules now, and is not loaded
    nodes.extend(thread for thread in threading.enumerate() if thread.name == "raftlog-host")

nodes = []
if IN_THE_LAST_MOMENT:
    at_fork.append(write)
else:
    write()
child = os.fork()
if child == 0:
    signal.alarm(20)  # one that hangs does not stay behind
    assert not (IN_THE_LAST_MOMENT and nodes), "the node was started during the fork"
    add.propose(key="child")
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0, "the child could not write"
writer.join()
print("rows:", Sequence.objects.count())
"""


@pytest.mark.processes
@pytest.mark.long("clusters")
@pytest.mark.parametrize("in_the_last_moment", [False, True])
def test_no_thread_loads_or_starts_the_node_during_a_fork(migrated, tmp_path, in_the_last_moment):
    shutil.copytree(migrated, tmp_path, dirs_exist_ok=True)
    script = f"IN_THE_LAST_MOMENT = {in_the_last_moment}\n{BESIDE_A_FIRST_WRITE}"
    done = run_alone(tmp_path, script, apps=["sequences"])
    assert done.stdout.strip() == "rows: 2", done.stderr


@pytest.mark.processes
@pytest.mark.long("clusters")
@pytest.mark.parametrize(
    ("script", "says"),
    [
        (BESIDE_A_WRITER, "as many as were added"),
        (BESIDE_TRANSACTIONS, "a row for each"),
        (IN_A_TRANSACTION, "both written [2] 1"),
        (OUTLIVES_ITS_PARENT, "read and written 6"),
        (CLOSED_BEFORE, "read and written 6"),
    ],
    ids=[
        "beside a thread that writes",
        "beside transactions",
        "in a transaction for which another waits",
        "a child that outlives its parent",
        "after Django has closed its connections",
    ],
)
def test_a_fork_loses_nothing(migrated, tmp_path, script, says):
    shutil.copytree(migrated, tmp_path, dirs_exist_ok=True)
    # run_alone() waits for the children, too, because they keep its pipes open.
    done = run_alone(tmp_path, BEGIN + script, apps=["sequences"])
    assert done.stdout.strip() == says, done.stderr
