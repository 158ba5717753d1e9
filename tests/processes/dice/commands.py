"""A command that would do something else on each host. test_divergence.py proposes it."""

import os

from demo_site.bank.models import Account
from raftlog import command


@command
def throw(*, name: str) -> int:
    Account.objects.filter(name=name).update(balance=os.getpid())
    return os.getpid()
