"""The bank's commands keep money: nothing is overdrawn, made or lost."""

import pytest
from django.db import IntegrityError, transaction

from demo_site.bank.commands import NotEnoughMoney, open_account, transfer
from demo_site.bank.models import Account, Transfer

pytestmark = pytest.mark.django_db


@pytest.fixture
def accounts():
    open_account(name="ada", balance=100)
    open_account(name="bob")


def balances():
    return dict(Account.objects.values_list("name", "balance"))


def test_a_transfer_moves_money_and_returns_its_number(accounts):
    number = transfer(source="ada", target="bob", amount=30, reference="r")
    assert balances() == {"ada": 70, "bob": 30}
    assert list(Transfer.objects.values_list("number", "reference", "amount")) == [(number, "r", 30)]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"source": "ada", "target": "bob", "amount": 101}, NotEnoughMoney),
        ({"source": "bob", "target": "ada", "amount": 1}, NotEnoughMoney),
        ({"source": "ada", "target": "bob", "amount": 0}, ValueError),
        ({"source": "ada", "target": "ada", "amount": 1}, ValueError),
        ({"source": "ada", "target": "eve", "amount": 1}, Account.DoesNotExist),
    ],
)
def test_what_cannot_be_transferred_changes_nothing(accounts, arguments, error):
    with pytest.raises(error):
        transfer(**arguments)
    assert balances() == {"ada": 100, "bob": 0}
    assert not Transfer.objects.exists()


def test_a_name_that_is_taken_is_refused(accounts):
    with pytest.raises(IntegrityError), transaction.atomic():
        open_account(name="ada")
    with pytest.raises(ValueError, match="negative"):
        open_account(name="eve", balance=-1)
    assert set(balances()) == {"ada", "bob"}
