"""The bank's commands. The leader runs each call in a transaction, and every node applies its rows."""

from datetime import timedelta

from django.db.models import F
from django.utils import timezone

from demo_site.bank.models import Account, Note, Transfer
from raftlog import command


class NotEnoughMoney(Exception):
    """The account's balance is less than the amount."""


@command
def open_account(*, name: str, balance: int = 0) -> int:
    """Open an account with an initial balance in cents and return its id. The name must be unique."""
    if balance < 0:
        raise ValueError(f"balance is {balance}; it cannot be negative")
    return Account.objects.create(name=name, balance=balance, paid_in=balance).pk


@command
def pay_in(*, name: str, amount: int) -> None:
    """Deposit `amount` cents for `name`, opening an account if there is none."""
    if amount < 1:
        raise ValueError(f"amount is {amount}; it must be at least 1")
    account = Account.objects.filter(name=name)
    if not account.update(balance=F("balance") + amount, paid_in=F("paid_in") + amount):
        Account.objects.create(name=name, balance=amount, paid_in=amount)


@command(raises=[NotEnoughMoney])
def transfer(*, source: str, target: str, amount: int, reference: str = "") -> int:
    """Move `amount` cents, and return the transfer's number."""
    if amount < 1:
        raise ValueError(f"amount is {amount}; it must be at least 1")
    if source == target:
        raise ValueError(f"{source} is both source and target")
    payer = Account.objects.select_for_update().get(name=source)
    payee = Account.objects.get(name=target)
    if payer.balance < amount:
        raise NotEnoughMoney(f"{source} has {payer.balance}, less than {amount}")
    Account.objects.filter(pk=payer.pk).update(balance=F("balance") - amount)
    Account.objects.filter(pk=payee.pk).update(balance=F("balance") + amount)
    made = Transfer.objects.create(reference=reference, source=payer, target=payee, amount=amount)
    return made.number


@command(cron="0 3 * * *")
def delete_old_notes(*, days: int = 30) -> int:
    """Delete the notes that are older than `days`, and return their number. It runs once in the whole cluster."""
    count, _by_model = Note.objects.filter(made_at__lt=timezone.now() - timedelta(days=days)).delete()
    return count
