"""Scheduled calls, idempotency keys and locks that one release leaves to the next. This runs in a host's shell."""

import io
import json
import os
import time
from datetime import date, datetime, timedelta
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.utils import timezone, translation

import raftlog
from raftlog.contrib.locks import lock
from tests.formats.commands import Kind, Receipt, fail_at_first, refund, remind, tenant

TIMEOUT = 60  # seconds
PARTS = ("backup", "archive")  # the same work is left before the backup and after it
RECEIPT = Receipt(Kind.REFUND, Decimal("1.50"))
VALUES = [
    datetime(2026, 7, 1, 12, 30, 15, 250, tzinfo=ZoneInfo("Europe/Berlin")),
    {date(2026, 7, 1): timedelta(1, 2, 3)},
    UUID(int=9),
    (None, True, -1, 0.5, "é", b"\xff"),
    {3},
]


def leave(part):
    """Leave work of each kind, and end the process."""
    tenant.set("south")
    with translation.override("de"), timezone.override("Asia/Tokyo"), raftlog.actor(user=7, request_id="r"):
        due = remind.using(run_after=timedelta(hours=1))  # between WRITTEN_AT and READ_AT
        due.schedule(name=f"due {part}", receipt=RECEIPT, values=VALUES)
        later = remind.using(run_after=timedelta(days=30), schedule_key=part)
        later.schedule(name=f"later {part}", receipt=RECEIPT, values=VALUES)
    fail_at_first.schedule(name=f"failed {part}")
    wait_until(lambda: all(call["state"] == "failed" for call in scheduled("--command=formats.fail_at_first")))

    refund_once(part)
    with raftlog.idempotent(f"block {part}", request_fingerprint={"item": 3}) as request:
        request.result = VALUES

    with lock(part, ttl=86_400, label="the earlier release"):
        os._exit(0)  # so that the lock stays held


def finish():
    """Use everything that leave() has left. Raises AssertionError if something has changed its meaning."""
    tenant.set("south")
    check_waiting_calls()
    check_failed_calls()
    check_history()
    for part in PARTS:
        check_idempotency_keys(part)
        check_lock(part)


def check_waiting_calls():
    wait_until(lambda: len(scheduled("--command=formats.remind")) == len(PARTS))
    for part in PARTS:
        assert_effect(f"due {part}", [RECEIPT, VALUES, "south", "de", "Asia/Tokyo", "7", "r"])
        assert remind.cancel(part), f"no call is waiting under the key {part!r}"


def check_failed_calls():
    failed = scheduled("--state=failed")
    assert [call["message"] for call in failed] == ["too early"] * len(PARTS), failed
    assert all("in fail_at_first" in call["traceback"] for call in failed), failed
    scheduled("--state=failed", "--run", "--noinput")
    wait_until(lambda: not scheduled())
    for part in PARTS:
        assert_effect(f"failed {part}", "succeeded")


def check_history():
    """Each release has stored arguments and outcomes in its own way."""
    refunds = list(raftlog.history(since=None, commands=[refund]))
    assert [(call.arguments["name"], call.result) for call in refunds] == [
        (f"refund {part}", RECEIPT) for part in PARTS
    ]
    failures = [call.error for call in raftlog.history(since=None, commands=[fail_at_first]) if call.error]
    assert ["too early" in str(error) for error in failures] == [True] * len(PARTS), failures


def check_idempotency_keys(part):
    assert_effect(f"refund {part}", RECEIPT.amount)  # so the function would fail if it ran again
    assert refund_once(part) == RECEIPT
    with raftlog.idempotent(f"block {part}", request_fingerprint={"item": 3}) as request:
        assert request.is_repeat
    assert request.result == VALUES, request.result


def check_lock(name):
    try:
        with lock(name, timeout=0):
            refusal = ""
    except raftlog.exceptions.LockNotAcquired as error:
        refusal = str(error)
    assert "the earlier release" in refusal, f"the lock {name!r} has lost its holder: {refusal}"


def refund_once(part):
    return refund.using(idempotency_key=f"refund {part}").propose(name=f"refund {part}", amount=RECEIPT.amount)


def assert_effect(name, expected):
    found = Session.objects.get(pk=f"call {name}").session_data
    assert found == repr(expected), f"the call {name!r} has recorded {found} instead of {expected!r}"


def scheduled(*arguments):
    output = io.StringIO()
    call_command("raft", "scheduled", "--json", *arguments, stdout=output)
    return json.loads(output.getvalue())["calls"]


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"after {TIMEOUT} s, the scheduled calls are {scheduled()}"
        time.sleep(0.05)
