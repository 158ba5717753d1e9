"""Commands that do something else on one node. test_divergence.py proposes them."""

import os

from django.db import connection

from demo_site.bank.models import Account
from raftlog import command


@command(version=3)
def throw(ctx, *, name: str, on: str) -> None:
    """Sets a balance, on the node `on` to what no other node can know."""
    value = os.getpid() if os.environ["RAFTLOG_NODE_ID"] == on else 0
    Account.objects.filter(name=name).update(balance=value)


@command
def unhash(ctx) -> None:
    """Leaves the accounts without a checksum, as a schema change of a large table does."""
    connection.local_transaction.applier.versions.leave_unhashed(Account._meta.db_table, ctx.index)


@command
def boast(ctx, *, on: str) -> int:
    """Changes nothing, and returns on the node `on` what no other node can know."""
    return os.getpid() if os.environ["RAFTLOG_NODE_ID"] == on else 0
