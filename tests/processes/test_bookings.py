"""The booking of docs/howto/effects.md ends paid or released, through failovers and killed and frozen workers."""

import contextlib
import os
import random
import shlex
import signal
import time
from collections import Counter

import pytest

from tests.contrib.tasks.project import booking_files
from tests.hosts import TIMEOUT
from tests.processes.recipe_project import SETUPS, begin, evaluate, in_background, recipe_project
from tests.recipes import recipe
from tests.waiting import wait_until

pytestmark = [pytest.mark.parts, pytest.mark.long("scenarios"), pytest.mark.timeout(900)]

BOOKINGS = 200
# Every third payment is declined. A worker that finds the file `die` or `freeze` does so in the middle of a payment.
PROVIDER = """
import contextlib, os, signal
from pathlib import Path

def note(event, key):
    with open("ledger", "a") as ledger:
        ledger.write(f"{event} {key}\\n")

def obey(order, number):
    with contextlib.suppress(FileNotFoundError):
        os.unlink(order)
        note(order, os.getpid())
        os.kill(os.getpid(), number)

def charge(key):
    if key % 3 == 0:
        raise ConnectionError("declined")
    obey("freeze", signal.SIGSTOP)
    note("charge", key)
    obey("die", signal.SIGKILL)

def refund(key):
    note("refund", key)
"""
BOOKER = f"""
import time
from booking.commands import book
from raftlog.exceptions import NotProposed, OutcomeUnknown
for seat in map(str, range({BOOKINGS})):
    while True:
        try:
            book.using(idempotency_key=seat).propose(seat)
            break
        except (NotProposed, OutcomeUnknown):
            time.sleep(0.1)
    time.sleep(0.15)
"""
# Stands in for the minutes between retries, and for the time limit of a worker that is silent.
HURRY = """
import contextlib, time
from datetime import timedelta
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
from raftlog.contrib.tasks.commands import retry_tasks
from raftlog.exceptions import RaftlogError
while True:
    with contextlib.suppress(RaftlogError):
        now, tasks = timezone.now(), DBTaskResult.objects
        silent = tasks.filter(status="RUNNING", started_at__lt=now - timedelta(seconds=4))
        silent.update(started_at=now - timedelta(minutes=11))
        retry_tasks.propose()
        tasks.filter(status="READY", run_after__gt=now, task_path__endswith="pay").update(run_after=now)
    time.sleep(0.5)
"""
STATE = """
import raftlog
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
from booking.models import Booking
from raftlog.apply.metadata.tables import ScheduledCall
tasks, bookings = DBTaskResult.objects, Booking.objects
"""
UNDECIDED = "bookings.filter(seat__isnull=False, is_paid=False).count() + tasks.filter(status='RUNNING').count()"


@pytest.mark.parametrize("setup", [SETUPS[1], SETUPS[2]])  # each engine and each alias once
def test_each_booking_ends_paid_or_released_once_with_any_payment_refunded(tmp_path, setup):
    settings = recipe("docs/howto/recipes.md", "settings").partition("CACHES")[0]
    settings += recipe("docs/howto/effects.md", "settings") + "INSTALLED_APPS += ['booking']"
    files = booking_files() | {"booking/provider.py": PROVIDER, "booking/__init__.py": "", "ledger": ""}
    with recipe_project(tmp_path, setup, settings=settings, models="", files=files) as cluster:
        cluster["a"].manage("makemigrations", "booking")
        begin(cluster)

        def noted(event):
            lines = (cluster.project / "ledger").read_text().splitlines()
            return [int(key) for kind, key in map(str.split, lines) if kind == event]

        with contextlib.ExitStack() as stack:
            for host in cluster:
                worker = "manage.py db_worker --no-reload --no-startup-delay --interval 0.1"
                stack.enter_context(in_background(cluster, host, f"while true; do {worker} || sleep 0.5; done"))
            host = cluster["a"]
            stack.enter_context(in_background(cluster, host, f"manage.py shell -c {shlex.quote(HURRY)}"))
            booker = stack.enter_context(in_background(cluster, host, f"manage.py shell -c {shlex.quote(BOOKER)}"))
            for number in (1, 2, 3):
                for order in ("freeze", "die"):
                    (cluster.project / order).touch()
                wait_until(lambda number=number: len(noted("die")) == len(noted("freeze")) == number, "the faults")
                cluster.leader.kill()
                time.sleep(random.uniform(1, 2))
                cluster.restart_stopped()
                time.sleep(5)  # until another worker has got the frozen one's task
                os.kill(noted("freeze")[-1], signal.SIGCONT)
            assert booker.wait(3 * TIMEOUT) == 0
            wait_until(lambda: evaluate(host, STATE, UNDECIDED) == 0, "all bookings are decided", timeout=3 * TIMEOUT)
            host.shell(STATE + "tasks.filter(status='READY').update(run_after=timezone.now())")  # the hour has passed
            unfinished = "tasks.filter(task_path__endswith='refund').exclude(status='SUCCESSFUL').count()"
            wait_until(lambda: evaluate(host, STATE, unfinished) == 0, "the refunds are made", timeout=TIMEOUT)

        bookings = evaluate(host, STATE, "list(bookings.values_list('pk', 'seat', 'is_paid'))")
        paid = {key for key, seat, is_paid in bookings if seat and is_paid}
        released = {key for key, seat, is_paid in bookings if not seat and not is_paid}
        assert len(paid) + len(released) == BOOKINGS
        assert {key for key, _, _ in bookings if key % 3 == 0} <= released
        assert len(paid) > BOOKINGS / 2
        assert paid <= set(noted("charge"))
        assert set(noted("refund")) == released
        calls = "[call.arguments['booking_id'] for call in raftlog.history() if call.command == 'booking.release']"
        assert Counter(evaluate(host, STATE, calls)) == dict.fromkeys(released, 1)
