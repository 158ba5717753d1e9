"""An application process on one host. It reads a JSON request from each line, and prints one response."""

import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import django
from django.apps import apps

ITEMS = 100
STOCK = 10**9

_pool = ThreadPoolExecutor(32)  # its threads keep their connections


def fill():
    from django.core.management import call_command

    from benchmarks.commands.shop.models import Item

    call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
    Item.objects.bulk_create(Item(id=key, name=f"item {key}", stock=STOCK) for key in range(1, ITEMS + 1))


def totals():
    """Return the number of orders, and the number of items sold."""
    from benchmarks.commands.shop.models import Item, Order

    return [Order.objects.count(), sum(STOCK - item.stock for item in Item.objects.all())]


def call(callers, items, begin, end):
    """Call `buy` until `end`. Returns the number of all calls, and that between `begin` and `end`.

    A call across either edge counts in part, so that long calls do not distort a short turn.
    """
    from benchmarks.commands.shop import commands

    buy = commands.buy.propose if apps.is_installed("raftlog") else commands.buy_in_transaction

    def caller(_):
        total, counted = 0, 0.0
        while (before := time.monotonic()) < end:
            buy(item_id=random.randint(1, items), quantity=1)
            after = time.monotonic()
            total += 1
            counted += max(min(after, end) - max(before, begin), 0) / (after - before)
        return total, counted

    return [sum(column) for column in zip(*_pool.map(caller, range(callers)), strict=True)]


if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        function = {"fill": fill, "totals": totals, "call": call}[name]
        print(json.dumps(function(*arguments)), flush=True)
