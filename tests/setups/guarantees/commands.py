"""A command does what its function does in atomic(), once."""

from datetime import timedelta
from decimal import Decimal

import pytest
from django.db import transaction
from django.utils import timezone, translation

import raftlog
from tests.setups.callers import REPLICATED, in_threads, propose
from tests.setups.shop.commands import InsufficientFunds, charge, echo, note_afterwards, notes, visit
from tests.setups.shop.models import Account, Note, balance
from tests.waiting import wait_until


def test_the_caller_reads_the_change(account):
    for expected in range(4999, 4979, -1):
        assert propose(charge, account, 1) == expected
        assert balance(account) == expected


def test_a_failed_call_changes_nothing(account):
    with pytest.raises(InsufficientFunds, match="-1000"):
        propose(charge, account, 6000)
    assert balance(account) == 5000
    assert propose(charge, account, 1) == 4999


def test_an_undeclared_exception_is_reported():
    with pytest.raises(raftlog.exceptions.CommandFailed, match="DoesNotExist"):
        propose(charge, -1, 1)


def test_concurrent_calls_lose_no_update(account):
    assert sorted(in_threads(8, lambda: propose(charge, account, 1))) == list(range(4992, 5000))
    assert balance(account) == 4992


def test_a_call_sees_ordinary_writes(account, key):
    propose(notes)
    Note.objects.create(text=key)
    assert key in propose(notes)
    Account.objects.filter(pk=account).update(balance=7)
    assert propose(charge, account, 1) == 6


def test_a_proposal_inside_a_transaction_is_refused(account):
    with transaction.atomic(using=REPLICATED), pytest.raises(raftlog.exceptions.InsideTransaction):
        propose(charge, account, 1)
    assert balance(account) == 5000


def test_values_and_the_language_arrive_unchanged():
    value = [timezone.now(), Decimal("1234.50"), 1234.5]
    assert propose(echo, value) == (value, translation.get_language())
    with translation.override("fr"):
        assert propose(echo, value) == (value, "fr")


def test_the_time_of_a_call_can_be_stored_and_compared(account):
    now = propose(visit, account)
    assert Account.objects.get(pk=account).seen_at == now
    assert abs(timezone.now() - now) < timedelta(minutes=1)


def test_a_hook_writes_to_the_default_database(key):
    propose(note_afterwards, key)
    query = "SELECT * FROM shop_note WHERE text = %s"  # a query cache could keep a result that overlaps the write
    assert wait_until(lambda: len(Note.objects.raw(query, [key])), timeout=30) == 1


def test_a_direct_call_is_rolled_back_with_its_hook(account, key):
    with transaction.atomic(using=REPLICATED):
        charge(account, 1)
        note_afterwards(key)
        transaction.set_rollback(True, using=REPLICATED)
    assert balance(account) == 5000
    assert not Note.objects.filter(text=key).exists()
