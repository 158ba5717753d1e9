from django.db import connections, transaction
from django.db.transaction import get_connection

from raftlog import command
from tests.differential.views.bank.models import Account

hooks = []


@command
def open_account(pk: int) -> None:
    Account.objects.create(pk=pk)


@command(raises=[ZeroDivisionError])
def hook_and_divide(divisor: int) -> float:
    get_connection().on_commit(lambda: hooks.append(divisor))
    return 1 / divisor


@command
def tenants() -> list[str]:
    """Return the tenant inside a block that sets it, and after that block."""
    query = "SELECT current_setting('app.tenant', true)"
    with connections["default"].cursor() as cursor:
        with transaction.atomic(using="default"):
            cursor.execute("SET LOCAL app.tenant = 'acme'")
            inside = cursor.execute(query).fetchone()[0]
        return [inside, cursor.execute(query).fetchone()[0]]
