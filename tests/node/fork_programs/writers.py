"""Programs that fork while they use the database. Each prints its last line only if no write was lost."""

import os
import signal
import subprocess
import sys
import threading
import time

from django.db import connections, transaction
from django.db.models import F
from sequences.models import Sequence

from raftlog import command


@command
def add(*, count: int) -> int:
    views, _ = Sequence.objects.get_or_create(name="views", defaults={"last": 0})
    Sequence.objects.filter(name="views").update(last=F("last") + count)
    return views.last + count


def views():
    return Sequence.objects.get(name="views").last


def beside_a_writer():
    is_over, added = threading.Event(), 0

    def write():
        nonlocal added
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


def beside_transactions():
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


def in_a_transaction():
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


def outlive_the_parent(closes_connections=False):
    add.propose(count=1)
    assert views() == 1  # the connection is open
    if closes_connections:
        connections.close_all()  # as before any fork
    if os.fork():
        os._exit(0)
    signal.alarm(40)
    time.sleep(0.5)  # the parent has ended: nobody but this process has the database open
    script = (
        "import sqlite3, sys; print(sqlite3.connect(sys.argv[1]).execute('CREATE TABLE x%d (y)' % int(sys.argv[2])))"
    )
    for number in range(5):
        run = [sys.executable, "-c", script, os.environ["DATABASE"], str(number)]
        subprocess.run(run, check=True, capture_output=True)
        assert views() == number + 1
        add.propose(count=1)
    print("read and written", views())
