"""README's `buy`, in the form that the checkout under test requires."""

from django.utils import timezone
from shop.models import Item, Order

import raftlog


def place_order(item_id, quantity, **fields):
    item = Item.objects.get(pk=item_id)
    if item.stock < quantity:
        raise ValueError(f"only {item.stock} left")
    item.stock -= quantity
    item.save()
    return Order.objects.create(item=item, quantity=quantity, **fields).pk


if "is_applying" in raftlog.__all__:  # up to commit 2f97e7b7, every host ran the function

    @raftlog.command(raises=[ValueError])
    def buy(ctx, *, item_id: int, quantity: int) -> int:
        return place_order(item_id, quantity, id=ctx.index, placed_at=ctx.now)

else:

    @raftlog.command(raises=[ValueError])
    def buy(item_id: int, quantity: int) -> int:
        return place_order(item_id, quantity, placed_at=timezone.now())
