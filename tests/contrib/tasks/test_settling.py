"""`on_exhausted` runs once, and the guide's booking can be tested as it is printed."""

from functools import partial

import pytest

from tests.contrib.tasks.project import APPS, SETTINGS, booking_files, run_project
from tests.lone_process import run_alone

pytestmark = pytest.mark.long("deployment")

JOBS = """
import datetime, decimal, enum, uuid
from django.tasks import task
from raftlog import command
from raftlog.contrib.tasks import repeatable

@command
def release(seat: str, price: int = 0, note: str = "") -> list:
    return [seat, price, note]

class Kind(enum.StrEnum):
    SEAT = "seat"

@command
def typed(key: uuid.UUID | None, price: decimal.Decimal, day: datetime.date | int, kind: Kind) -> None:
    pass

@task(takes_context=True)
@repeatable(attempts=2, on_exhausted=release)
def pay(context, seat, price=5, *, note=""):
    raise ValueError

@task
@repeatable(attempts=1, on_exhausted="jobs.release")
def pay_once(seat="any"):
    raise ValueError
"""
CALLS = """
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.values import codec

def calls():
    bodies = ScheduledCall.objects.filter(command="jobs.release").values_list("body", flat=True)
    return [codec.decode_command(bytes(body)).arguments for body in bodies]
"""


@pytest.fixture
def run(tmp_path):
    return partial(run_project, tmp_path, JOBS)


def test_a_settled_task_is_neither_retried_nor_settled_again(run):
    program = """
result = jobs.pay.enqueue("12A", note="late")
work()
assert retry_tasks.propose() == 1 and not calls()
work()
assert not count_tasks().exhausted  # it is about to be settled
frozen = rows.get()
retry_tasks.propose()
assert calls() == [{"seat": "12A", "price": 5, "note": "late"}]

frozen.set_failed(ValueError())  # as django-tasks-db's own worker would
rows.update(finished_at=timezone.now() - timedelta(days=1))
jobs.pay.func._raftlog_retry_policy = jobs.pay.func._raftlog_retry_policy._replace(attempts=10)
assert retry_tasks.propose() == 0 and raft_tasks("--retry") == {"retried": 0}
assert len(calls()) == 1 and not count_tasks().exhausted
result.refresh()
assert (result.status, result.args, result.attempts) == ("FAILED", ["12A"], 2)
"""
    run(CALLS + program)


def test_tasks_whose_workers_have_died_are_settled_in_batches(run):
    program = """
from raftlog.contrib.tasks import commands, settling
settling.MAX_SETTLED = commands.MAX_SETTLED = 2
dead = [start(jobs.pay_once, minutes_ago=11) for _ in range(3)]
start(jobs.pay_once, minutes_ago=9)
retry_tasks()
assert calls() == [{"seat": "any"}] * 2 and ScheduledCall.objects.filter(command="raftlog.retry_tasks").exists()
retry_tasks()
assert len(calls()) == rows.filter(status="FAILED").count() == 3
"""
    run(CALLS + program)


@pytest.mark.parametrize("arguments", [("12A", "removed since"), (2**70,)])
def test_arguments_that_do_not_fit_fail_the_call_and_not_the_settling(run, arguments):
    program = f"""
import pytest
from raftlog.exceptions import CommandNotSupported
from raftlog.testing.inline import Inline
from django.db import connection
connection.close()  # it is bound to the node's log
with Inline() as inline:
    jobs.pay_once.enqueue(*{arguments})
    jobs.pay_once.enqueue("12B")
    assert [result.status for result in inline.run_tasks()] == ["FAILED", "FAILED"]
    with pytest.raises(CommandNotSupported, match="jobs.release"):
        inline.travel(7200)
assert [entry.result for entry in inline.entries if not entry.error] == [["12B", 0, ""]]
assert ScheduledCall.objects.get().failed_at and not count_tasks().exhausted
"""
    run(CALLS + program)


def test_travel_runs_each_task_when_it_is_due(run):
    program = """
from raftlog.testing.inline import Inline
from django.db import connection
connection.close()  # it is bound to the node's log
with Inline() as inline:
    began = inline.now
    jobs.pay_once.enqueue("now")
    for minutes in (30, 90):
        jobs.pay_once.using(run_after=began + timedelta(minutes=minutes)).enqueue(f"in {minutes}")
    inline.travel(timedelta(hours=1))
started = [row.started_at and row.started_at - began for row in rows.order_by("args_kwargs__args__0")]
assert started == [timedelta(minutes=30), None, timedelta()], started
assert [entry.result[0] for entry in inline.entries] == ["now", "in 30"]
"""
    run(program)


def test_the_check_compares_the_signatures(run):
    program = """
from django.core import checks
import re
from django.tasks import task
from raftlog.contrib.tasks import repeatable

def messages():
    return [str(each) for each in checks.run_checks() if each.id == "raftlog.E038"]

assert messages() == []
for parameters, name, expected in [
    ("seat", "jobs.relaese", "no command has that name.\\\\n.*Did you mean 'jobs.release'"),
    ("place", "jobs.release", "does not take 'place', and requires 'seat'"),
    ("seat, **rest", "jobs.release", "does not take '..rest'"),
    ("seat: int", "jobs.release", "takes no int for 'seat'"),
    ("key, price: str, day, kind: str", "jobs.typed", "but takes no JSON for 'key', and takes no str for 'price'[.]"),
    ("seat, note=object()", "jobs.release", "cannot take the default of 'note'"),
]:
    exec(f"@task\\n@repeatable(on_exhausted={name!r})\\ndef other({parameters}): pass", vars(jobs))
    [found] = messages()
    assert re.search(expected, found), found
"""
    run(program)


MORE_TESTS = """
@mock.patch("booking.tasks.provider")
def test_a_payment_that_succeeds_at_its_retry_keeps_the_seat(provider, raft_inline):
    provider.charge.side_effect = [TimeoutError, None]
    book.propose("12A")
    provider.charge.assert_not_called()
    assert [result.status for result in raft_inline.run_tasks()] == ["FAILED"]
    raft_inline.travel(timedelta(days=30))
    assert Booking.objects.get(seat="12A").is_paid and not raft_inline.run_tasks()
    assert [entry.command for entry in raft_inline.entries] == ["booking.book", "booking.confirm", "booking.release"]


@mock.patch("booking.tasks.provider")
def test_a_payment_after_the_release_is_refunded_at_once(provider, raft_inline):
    provider.charge.side_effect = lambda key: raft_inline.travel(timedelta(minutes=16))
    book.propose("12A")
    raft_inline.run_tasks()
    assert not Booking.objects.get().is_paid and provider.refund.call_count == 1
"""


def test_the_guides_booking_passes_its_test(tmp_path):
    files = booking_files() | {"booking/__init__.py": "", "booking/provider.py": ""}
    files["booking/test_booking.py"] += MORE_TESTS
    (tmp_path / "booking").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    program = f"import os, pytest; os.chdir({str(tmp_path)!r}); pytest.main(['-q', 'booking'])"
    done = run_alone(tmp_path, program, apps=[*APPS, "booking"], settings=SETTINGS)
    assert "3 passed" in done.stdout, done.stdout + done.stderr
