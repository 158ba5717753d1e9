"""Django's transaction functions as they are commonly used: without an alias, or with `default` filled in for one.

Each function adds 1 to the balance in work that is kept, and 100 in work that is rolled back.
"""

from contextlib import suppress

import pytest
from django.db import DEFAULT_DB_ALIAS, IntegrityError, NotSupportedError, transaction
from django.db.models import F
from django.db.transaction import TransactionManagementError

from tests.setups.shop.models import Account, Note


def add(account, amount):
    Account.objects.filter(pk=account).update(balance=F("balance") + amount)


def add_and_fail(account):
    add(account, 100)
    raise ValueError


bare_decorator = transaction.atomic(add_and_fail)
called_decorator = transaction.atomic()(add_and_fail)


def block(account, using=None):
    add(account, 1)
    with suppress(ValueError), transaction.atomic(using):
        add_and_fail(account)


def decorators(account):
    add(account, 1)
    for function in (bare_decorator, called_decorator):
        with suppress(ValueError):
            function(account)


def duplicate(account):
    add(account, 1)
    with suppress(IntegrityError), transaction.atomic():
        Account.objects.create(pk=account)


def savepoints(account, using=None):
    kept = transaction.savepoint_create(using)
    add(account, 1)
    transaction.savepoint_commit(kept, using)
    discarded = transaction.savepoint_create(using)
    add(account, 100)
    transaction.savepoint_rollback(discarded, using)


def rollback_flag(account, using=None):
    add(account, 1)
    with transaction.atomic(using):
        add(account, 100)
        transaction.set_rollback(True, using)
        assert transaction.get_rollback(using)


def block_without_savepoint(account):
    add(account, 1)
    with transaction.atomic():
        with suppress(ValueError), transaction.atomic(savepoint=False):
            add_and_fail(account)
        assert transaction.get_rollback()


def discarded_hook(account):
    add(account, 1)
    with suppress(ValueError), transaction.atomic():
        transaction.on_commit(lambda: add(account, 100))
        raise ValueError


def cannot_end_the_transaction(account):
    add(account, 1)
    assert transaction.get_connection().in_atomic_block
    assert not transaction.get_autocommit()
    for end in (transaction.commit, transaction.rollback, lambda: transaction.set_autocommit(True)):
        with pytest.raises(TransactionManagementError):
            end()


def durable_block(account):
    add(account, 1)
    with pytest.raises(RuntimeError, match="durable"), transaction.atomic(durable=True):
        add(account, 100)


def named_default(account):
    for function in (block, savepoints, rollback_flag):
        function(account, DEFAULT_DB_ALIAS)
    add(account, -2)


def caught_write_to_default(account):
    add(account, 1)
    with suppress(NotSupportedError):
        Note.objects.bulk_create([Note(text="caught")])
    add(account, 0)


USES = {
    function.__name__: function
    for function in (
        block,
        decorators,
        duplicate,
        savepoints,
        rollback_flag,
        block_without_savepoint,
        discarded_hook,
        cannot_end_the_transaction,
        durable_block,
        named_default,
        caught_write_to_default,
    )
}
