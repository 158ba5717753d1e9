"""README's `buy`, alone and for a list of items. Without raftlog, the same functions run in atomic()."""

import time

from django.db import connection
from django.db.models import F
from django.utils import timezone

import raftlog
from benchmarks.commands.shop.models import Item, Order

TAKE = f"UPDATE {Item._meta.db_table} SET stock = stock - %s WHERE id = %s AND stock >= %s"
ORDER = f"INSERT INTO {Order._meta.db_table} (item_id, quantity, placed_at) VALUES (%s, %s, %s) RETURNING id"


def place_order(item_id, quantity):
    item = Item.objects.select_for_update().get(pk=item_id)
    if item.stock < quantity:
        raise ValueError(f"only {item.stock} left")
    item.stock -= quantity
    item.save()
    return Order.objects.create(item=item, quantity=quantity, placed_at=timezone.now()).pk


@raftlog.command(raises=[ValueError])
def buy(item_id: int, quantity: int) -> int:
    return place_order(item_id, quantity)


@raftlog.command(raises=[ValueError])
def buy_with_update(item_id: int, quantity: int) -> int:
    if not Item.objects.filter(pk=item_id, stock__gte=quantity).update(stock=F("stock") - quantity):
        raise ValueError("too few are left")
    return Order.objects.create(item_id=item_id, quantity=quantity, placed_at=timezone.now()).pk


@raftlog.command(raises=[ValueError])
def buy_with_sql(item_id: int, quantity: int) -> int:
    with connection.cursor() as cursor:
        cursor.execute(TAKE, [quantity, item_id, quantity])
        if not cursor.rowcount:
            raise ValueError("too few are left")
        cursor.execute(ORDER, [item_id, quantity, connection.ops.adapt_datetimefield_value(timezone.now())])
        return cursor.fetchone()[0]


@raftlog.command(raises=[ValueError])
def buy_slowly(item_id: int, quantity: int) -> int:
    """Place an order after sleeping for 20 ms.

    That occupies the worker, but leaves the processor to the callers, as if they had machines of their own.
    """
    time.sleep(0.02)
    return place_order(item_id, quantity)


@raftlog.command(raises=[ValueError], time_limit=10)
def buy_all(item_ids: list[int]) -> list[int]:
    return [place_order(item_id, 1) for item_id in item_ids]
