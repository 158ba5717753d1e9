"""In a command, a transaction without an alias is the replicated database's, however the command is called."""

import pytest
from django.conf import settings
from django.db import NotSupportedError, transaction
from django.db.transaction import TransactionManagementError

from tests.setups.callers import REPLICATED, propose, schedule
from tests.setups.shop.commands import dry_run, note, note_afterwards, use_transactions
from tests.setups.shop.models import Account, Note, balance
from tests.setups.shop.transactions import USES
from tests.waiting import wait_until

beside_default = pytest.mark.skipif(REPLICATED == "default", reason="the whole database is replicated")


def call_directly(command, *arguments):
    command(*arguments)


def call_in_transaction(command, *arguments):
    with transaction.atomic():
        command(*arguments)
        assert not transaction.get_rollback()


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("call", [propose, schedule, call_directly, call_in_transaction])
def test_only_what_was_rolled_back_is_undone(account, call, use):
    if use == "durable_block" and "cachalot" in settings.SETUP:
        pytest.xfail("once atomic() has raised on entry, django-cachalot 2.9.1 stops invalidating for other threads")
    call(use_transactions, account, use)
    if call is schedule:
        wait_until(lambda: balance(account) != 5000, timeout=30)
    assert balance(account) == 5001


def test_a_dry_run_rolls_back_the_call_and_not_its_caller(account, key):
    assert propose(dry_run, account) == 4999
    with transaction.atomic():
        Note.objects.create(text=key)
        assert dry_run(account) == 4999
    assert balance(account) == 5000
    assert Note.objects.filter(text=key).exists()


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_the_hook_of_a_direct_call_waits_for_the_callers_transaction(key, is_rolled_back):
    with transaction.atomic():
        note_afterwards(key)
        assert not Note.objects.filter(text=key).exists()
        transaction.set_rollback(is_rolled_back)
    assert Note.objects.filter(text=key).exists() != is_rolled_back


@beside_default
def test_a_direct_call_cannot_write_to_default(key):
    with pytest.raises(NotSupportedError, match="only write to the replicated database 'replicated'"):
        note(key)
    assert not Note.objects.filter(text=key).exists()


@beside_default
def test_a_lock_needs_a_transaction_on_the_replicated_database(account):
    rows = Account.objects.select_for_update()
    with transaction.atomic(), pytest.raises(TransactionManagementError, match=r"using='replicated'.* command"):
        rows.get(pk=account)
    with transaction.atomic(using=REPLICATED):
        assert rows.get(pk=account).balance == 5000
