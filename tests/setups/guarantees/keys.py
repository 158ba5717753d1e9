"""An idempotency key has one effect and one result."""

import threading

import pytest

import raftlog
from tests.setups.callers import call, in_threads, propose
from tests.setups.shop.commands import InsufficientFunds, charge
from tests.setups.shop.models import Account, balance


def test_repeats_of_a_call_get_the_first_result(account, key):
    once = charge.using(idempotency_key=key)
    assert in_threads(4, lambda: propose(once, account, 5000)) == [0] * 4
    assert propose(once, account, 5000) == balance(account) == 0
    with pytest.raises(raftlog.exceptions.IdempotencyKeyReused):
        propose(once, account, 1)


def test_a_failure_does_not_use_up_the_key(account, key):
    once = charge.using(idempotency_key=key)
    with pytest.raises(InsufficientFunds):
        propose(once, account, 6000)
    Account.objects.filter(pk=account).update(balance=6000)
    assert propose(once, account, 6000) == 0


def test_an_outcome_is_found_once_there_is_one(account, key):
    with pytest.raises(raftlog.exceptions.OutcomeUnknown):
        call(raftlog, "outcome", idempotency_key=key)
    propose(charge.using(idempotency_key=key), account, 1)
    assert call(raftlog, "outcome", idempotency_key=key) == 4999


def test_overlapping_transactions_get_the_first_result(account, key):
    start = threading.Barrier(4)

    @raftlog.retry_on_conflict
    @raftlog.idempotent(lambda: key)
    def pay():
        return charge(account, 5000)

    def pay_together():
        balance(account)  # connects
        start.wait(60)
        return pay()

    assert in_threads(4, pay_together) == [0] * 4
    assert balance(account) == 0


@pytest.mark.parametrize("view", ["proposes-once", "writes-once"])
def test_a_repeated_request_gets_the_first_result(browser, account, key, view):
    responses = [browser.post(f"/{view}/{account}?cents=1000", headers={"Idempotency-Key": key}) for _ in range(2)]
    assert [response.content for response in responses] == [b"4000", b"4000"]
    assert browser.post(f"/{view}/{account}?cents=1", headers={"Idempotency-Key": key}).status_code == 422
    assert balance(account) == 4000


@pytest.mark.parametrize("view", ["proposes-once", "writes-once"])
def test_a_request_that_is_retried_after_an_error_charges_once(browser, account, key, view):
    for status in (502, 200):
        headers = {"Idempotency-Key": key, "Status": str(status)}
        response = browser.post(f"/{view}/{account}?cents=1000", headers=headers)
        assert response.status_code == status
    assert balance(account) == 4000
