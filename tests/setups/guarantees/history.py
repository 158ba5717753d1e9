"""The history has each call once, with its outcome, its time and its actor."""

from datetime import timedelta

import pytest
from django.utils import timezone

import raftlog
from tests.setups.callers import propose, schedule
from tests.setups.calls import charges_of, wait_for_charges
from tests.setups.shop.commands import InsufficientFunds, charge


def test_each_call_appears_once(account, key):
    for _ in range(2):
        propose(charge.using(idempotency_key=key), account, 1)
    with pytest.raises(InsufficientFunds):
        propose(charge, account, 6000)
    first, second = charges_of(account)
    assert (first.outcome, first.result) == ("succeeded", 4999)
    assert (second.outcome, type(second.error)) == ("failed", InsufficientFunds)
    assert [call.position for call in charges_of(account, first.position)] == [second.position]


def test_times_are_those_of_the_project(account):
    propose(charge, account, 1)
    (call,) = charges_of(account)
    assert abs(timezone.now() - call.time) < timedelta(minutes=1)
    assert len(charges_of(account, call.time)) == 1
    assert charges_of(account, timezone.now() + timedelta(minutes=1)) == []


def test_a_request_is_the_actor_of_its_call(browser, account, key):
    browser.post(f"/proposes/{account}", headers={"X-Request-ID": key})
    (call,) = charges_of(account)
    assert (call.actor.user, call.actor.request_id) == ("1234", key)


def test_a_scheduled_call_keeps_its_actor(browser, account):
    with raftlog.actor(user=browser.user):
        schedule(charge, account, 1)
    assert [call.actor.user for call in wait_for_charges(account)] == ["1234"]
