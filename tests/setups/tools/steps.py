"""What the tests of both runners do. Each test runs twice, so that it would find its own leftovers."""

import asyncio
import threading
from datetime import timedelta

import pytest
from django.conf import settings
from django.utils import timezone

import raftlog
from raftlog.contrib.feed import follow_changes
from raftlog.contrib.locks import lock, singleton
from raftlog.contrib.locks.models import Claim, LockClock
from raftlog.models import ScheduledCall
from tests.setups.callers import propose, schedule
from tests.setups.shop.commands import charge, note_afterwards, notes, use_transactions
from tests.setups.shop.models import Account, Note, balance
from tests.setups.shop.transactions import USES


def assert_no_leftovers():
    names = [thread.name for thread in threading.enumerate()]
    assert [name for name in names if name.endswith(("raftlog-locks", "raftlog-follower", "-hooks"))] == []
    assert not singleton.election().is_won
    assert [model for model in (Account, Note, Claim, LockClock, ScheduledCall) if model.objects.exists()] == []


def use_databases():
    assert_no_leftovers()
    Note.objects.create(text="test")
    assert propose(notes) == ["test"]
    account = Account.objects.create().pk
    assert balance(account) == 5000
    assert propose(charge.using(idempotency_key="the same in each test"), account, 1) == 4999
    assert balance(account) == 4999
    schedule(charge.using(run_after=timedelta(hours=1)), account, 1)
    assert singleton.singleton(lambda: "ran")() == "ran"
    assert Claim.objects.count() == 1
    assert singleton.Election("default", ttl=30).campaign() is None
    lock("never released", ttl=30).__enter__()
    return account


def use_inline(inline):
    account = use_databases()
    inline.fail_next(raftlog.exceptions.NotProposed)
    with pytest.raises(raftlog.exceptions.NotProposed):
        propose(charge, account, 1)
    assert inline.travel(timedelta(hours=1)) == timezone.now()
    assert balance(account) == 4998
    assert [call.result for call in raftlog.history(commands=[charge])] == [4999, 4998]
    for use in USES.keys() - ({"durable_block"} if "cachalot" in settings.SETUP else set()):  # as in guarantees/
        before = balance(account)
        propose(use_transactions, account, use)
        assert balance(account) == before + 1, use


def use_cluster(start):
    assert_no_leftovers()
    cluster = start(nodes=3, election_timeout=0.5, timeout=30)
    use_databases()
    assert asyncio.run(Account.objects.acount()) == 1  # in asgiref's thread, which all tests share
    follow_changes()
    cluster.assert_equal()
    propose(note_afterwards, "outlasts the caller's wait", 1.5)
