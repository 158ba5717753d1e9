"""No thread of an application sees "database is locked", however many read and write on one host."""

import random
from contextlib import suppress

import pytest
from django.db import connection, transaction

from benchmarks.loops import closed_loop
from benchmarks.nodes import started
from benchmarks.systems.raftlog import OnHost
from raftlog import retry_on_conflict
from raftlog.exceptions import TransactionConflict

pytestmark = pytest.mark.long("scenarios")

THREADS = 64  # in four processes
ACCOUNTS = 2_000
FILL = f"""
from benchmarks.site.models import Item
Item.objects.bulk_create(Item(pk=key, name="account", number=100) for key in range(1, {ACCOUNTS} + 1))
"""


class Accounts(OnHost):
    """Each put reads two accounts, and half of them then make a transfer."""

    def connect(self):
        self.set_up()
        from benchmarks.site.models import Item

        rng = random.Random()

        @retry_on_conflict
        @transaction.atomic
        def work(keys, amounts):
            accounts = Item.objects.in_bulk(keys)
            for key, amount in zip(keys, amounts, strict=False):
                accounts[key].number += amount
                accounts[key].save()

        def put(key, value):
            with suppress(TransactionConflict):
                work(rng.sample(range(1, ACCOUNTS + 1), 2), rng.choice([(), (-1, 1)]))
            if rng.random() < 0.2:
                connection.close()  # as Django does after a request

        return put


def test_nobody_sees_database_is_locked(tmp_path):
    with started(tmp_path, 1, "database") as cluster:
        cluster["a"].manage("shell", "-v", "0", "-c", FILL)
        assert closed_loop(Accounts(cluster["a"].environment), THREADS, 3.0).count  # any other error is raised
