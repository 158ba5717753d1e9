import datetime
import time

from django.db import transaction
from django.utils import translation

from raftlog import CommandContext, command
from tests.setups.shop.models import Account, Note
from tests.setups.shop.transactions import USES


class InsufficientFunds(Exception):
    pass


@command(raises=[InsufficientFunds])
def charge(account: int, amount: int) -> int:
    row = Account.objects.select_for_update().get(pk=account)
    row.balance -= amount
    row.save()
    if row.balance < 0:
        raise InsufficientFunds(row.balance)
    return row.balance


@command(takes_context=True)
def visit(context: CommandContext, account: int) -> datetime.datetime:
    Account.objects.filter(pk=account).update(seen_at=context.now)
    return context.now


@command
def echo(value):
    return value, translation.get_language()


@command
def note_afterwards(text: str, delay: float = 0) -> None:
    def write():
        time.sleep(delay)
        Note.objects.create(text=text)

    transaction.on_commit(write)


@command
def notes() -> list[str]:
    return list(Note.objects.values_list("text", flat=True))


@command
def use_transactions(account: int, use: str) -> None:
    USES[use](account)


@command
def dry_run(account: int) -> int:
    remaining = charge(account, 1)
    transaction.set_rollback(True)
    return remaining


@command
def note(text: str) -> None:
    Note.objects.create(text=text)
