"""The guide's command with a list commits once for each list, and takes effect for all of its items or for none."""

import functools
from types import SimpleNamespace

import pytest
from django.utils import timezone

from tests.apply.warehouse.commands import add_item
from tests.apply.warehouse.models import Item, Order
from tests.recipes import recipe


@pytest.fixture
def guide(leader, declare):
    orders = SimpleNamespace(create=functools.partial(Order.objects.create, made_at=timezone.now()))
    names = {"Item": Item, "Order": SimpleNamespace(objects=orders), "__name__": __name__}
    names["command"] = lambda **options: functools.partial(declare, **options)
    exec(recipe("docs/howto/batching.md", "many-calls"), names)
    return SimpleNamespace(**names)


def test_a_list_returns_an_order_for_each_item(guide):
    nail, screw = (add_item.propose(name=name, stock=2) for name in ("nail", "screw"))
    order_ids = guide.buy_in_batches([nail, screw, nail])
    assert [Order.objects.get(pk=pk).item_id for pk in order_ids] == [nail, screw, nail]
    assert dict(Item.objects.values_list("name", "stock")) == {"nail": 0, "screw": 1}


def test_a_failed_item_undoes_its_own_list_and_no_earlier_one(guide):
    nail = add_item.propose(name="nail", stock=203)
    with pytest.raises(ValueError, match="nail is sold out"):
        guide.buy_in_batches([nail] * 204)
    assert (Order.objects.count(), Item.objects.get().stock) == (200, 3)
