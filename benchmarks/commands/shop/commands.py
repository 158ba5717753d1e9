"""README's `buy`, in the form that the system under test requires."""

import time

from django.db import transaction
from django.utils import timezone

import raftlog
from benchmarks.commands.shop.models import Item, Order


def place_order(item, quantity, **fields):
    if item.stock < quantity:
        raise ValueError(f"only {item.stock} left")
    item.stock -= quantity
    item.save()
    return Order.objects.create(item=item, quantity=quantity, **fields).pk


@transaction.atomic
def buy_in_transaction(item_id, quantity):
    return place_order(Item.objects.select_for_update().get(pk=item_id), quantity, placed_at=timezone.now())


if "is_applying" in raftlog.__all__:  # up to commit 2f97e7b7, every host ran the function

    @raftlog.command(raises=[ValueError])
    def buy(ctx, *, item_id: int, quantity: int) -> int:
        return place_order(Item.objects.get(pk=item_id), quantity, id=ctx.index, placed_at=ctx.now)

else:

    @raftlog.command(raises=[ValueError])
    def buy(item_id: int, quantity: int) -> int:
        return place_order(Item.objects.select_for_update().get(pk=item_id), quantity, placed_at=timezone.now())

    @raftlog.command(raises=[ValueError])
    def buy_slowly(item_id: int, quantity: int) -> int:
        """Occupies the worker, but leaves the processor to the callers, as if they had machines of their own."""
        time.sleep(0.02)
        return buy.function(item_id, quantity)
