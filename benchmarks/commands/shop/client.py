"""An application process on one host. It reads a JSON request from each line, and prints one response."""

import asyncio
import datetime
import json
import os
import random
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
from django.apps import apps

ITEMS = 100
STOCK = 10**9
COPIED_AT_ONCE = 50_000
COPY_CALL = """
INSERT INTO raftlog_scheduledcall (command, key, body, run_after, failed_at, failure, namespace, failed_attempts)
WITH RECURSIVE numbers(n) AS (SELECT CAST(%s AS integer) UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)
SELECT command, 'key ' || n, body, run_after + n, 0, failure, '', 0 FROM numbers, raftlog_scheduledcall WHERE id = 1
"""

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


def call(callers, items, begin, end, command="buy", list_length=1):
    """Call the command until `end`. Return the number of all orders, and that between `begin` and `end`.

    A call across either edge counts in part, so that long calls do not distort a short turn.
    """
    from django.db import transaction

    from benchmarks.commands.shop import commands

    declared = getattr(commands, command)
    buy = declared.propose if apps.is_installed("raftlog") else transaction.atomic(declared.function)

    def caller(_):
        total, counted = 0, 0.0
        while (before := time.monotonic()) < end:
            if declared is commands.buy_all:
                buy(item_ids=random.choices(range(1, items + 1), k=list_length))
            else:
                buy(item_id=random.randint(1, items), quantity=1)
            after = time.monotonic()
            total += list_length
            counted += list_length * max(min(after, end) - max(before, begin), 0) / (after - before)
        return total, counted

    return [sum(column) for column in zip(*_pool.map(caller, range(callers)), strict=True)]


def offer(command, rate, seconds):
    """Start `rate` calls each second, however many are waiting, while holding a lock. Count the outcomes."""
    import raftlog
    from benchmarks.commands.shop import commands
    from raftlog.contrib.locks import lock

    ends = Counter()

    async def buy(end):
        try:
            await getattr(commands, command).apropose(item_id=random.randint(1, ITEMS), quantity=1)
            ends["completed" if time.monotonic() < end else "completed later"] += 1
        except raftlog.exceptions.RaftlogError as error:
            ends[type(error).__name__] += 1

    async def start_calls():
        begin = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            while (elapsed := time.monotonic() - begin) < seconds:
                while ends["offered"] < elapsed * rate:
                    ends["offered"] += 1
                    tasks.create_task(buy(begin + seconds))
                await asyncio.sleep(0.02)
            await asyncio.sleep(2)
            refused = ends["Overloaded"]
            await asyncio.gather(*(buy(begin) for _ in range(10)))
            ends["refused afterwards"] = ends["Overloaded"] - refused

    try:
        with lock(f"process {os.getpid()}", ttl=5):
            asyncio.run(start_calls())
    except raftlog.exceptions.LockLost:
        ends["LockLost"] += 1
    return ends


def schedule_for_next_year(count):
    """Schedule one call, and copy its row in the database, which is much faster than schedule()."""
    from django.db import connection

    from benchmarks.commands.shop.commands import buy

    buy.using(run_after=datetime.timedelta(days=365)).schedule(item_id=1, quantity=1)
    with connection.cursor() as cursor:
        for first in range(1, count, COPIED_AT_ONCE):
            cursor.execute(COPY_CALL, [first, min(first + COPIED_AT_ONCE, count) - 1])


def delays_of_scheduled_calls(count):
    """Schedule calls one by one, each shortly ahead. Return the seconds after its time at which each has begun."""
    from benchmarks.commands.shop.commands import buy
    from benchmarks.commands.shop.models import Order

    last = Order.objects.order_by("pk").last().pk
    times = []
    for _ in range(count):
        times.append(datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=random.uniform(0.03, 1)))
        buy.using(run_after=times[-1]).schedule(item_id=1, quantity=1)
        time.sleep(0.05)
    time.sleep(2)
    began = Order.objects.filter(pk__gt=last).order_by("pk").values_list("placed_at", flat=True)
    return [(placed_at - due).total_seconds() for placed_at, due in zip(began, sorted(times), strict=True)]


REQUESTS = (fill, totals, call, offer, schedule_for_next_year, delays_of_scheduled_calls)

if __name__ == "__main__":
    django.setup()
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        function = next(each for each in REQUESTS if each.__name__ == name)
        print(json.dumps(function(*arguments)), flush=True)
