"""A scheduled call runs once, at its time, unless it is cancelled or rolled back."""

from datetime import timedelta

import pytest
from django.conf import settings
from django.db import transaction
from django.utils import timezone

from tests.setups.callers import REPLICATED, call, schedule
from tests.setups.calls import wait_for_charges
from tests.setups.shop.commands import charge
from tests.setups.shop.models import balance
from tests.waiting import wait_until

SOON = timedelta(seconds=0.5)
LATER = timedelta(hours=1)


@pytest.mark.parametrize("is_delay", [True, False])
def test_a_call_runs_once_at_its_time(account, key, is_delay):
    due = timezone.now() + SOON
    schedule(charge.using(run_after=SOON if is_delay else due, schedule_key=key), account, 1)
    (ran,) = wait_for_charges(account)
    assert ran.scheduled
    assert ran.time.timestamp() > due.timestamp() - 0.25  # a follower only estimates the cluster's time
    assert not call(charge, "cancel", key)
    wait_until(lambda: balance(account) == 4999, timeout=30)


def test_a_key_replaces_a_call(account, key):
    schedule(charge.using(run_after=LATER, schedule_key=key), account, 1)
    schedule(charge.using(schedule_key=key), account, 2)
    assert [ran.result for ran in wait_for_charges(account)] == [4998]
    assert not call(charge, "cancel", key)


def test_a_call_is_cancelled_once(account, key):
    assert not call(charge, "cancel", key)
    schedule(charge.using(run_after=LATER, schedule_key=key), account, 1)
    assert [call(charge, "cancel", key) for _ in range(2)] == [True, False]


def test_a_call_is_rolled_back_with_its_transaction(account, key):
    with transaction.atomic(using=REPLICATED):
        schedule(charge.using(run_after=LATER, schedule_key=key), account, 1)
        transaction.set_rollback(True, using=REPLICATED)
    assert not call(charge, "cancel", key)


def test_atomic_requests_decides_whether_the_call_of_a_failed_view_remains(browser, account):
    with pytest.raises(LookupError):
        browser.post(f"/schedules-and-fails/{account}")
    assert call(charge, "cancel", str(account)) == ("autocommit" in settings.SETUP)
