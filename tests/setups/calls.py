"""Finds an account's calls in the history, which no query cache can answer."""

import raftlog
from tests.setups.shop.commands import charge
from tests.waiting import wait_until


def charges_of(account, since=0):
    return [call for call in raftlog.history(since, commands=[charge]) if call.arguments["account"] == account]


def wait_for_charges(account):
    return wait_until(lambda: charges_of(account), "the scheduled call has run", timeout=30)
