"""The guide's views run once for each user's `Idempotency-Key`."""

import functools
import json
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import AnonymousUser, User
from django.db import transaction
from django.test import RequestFactory
from django.utils import timezone
from django.views.decorators.http import require_POST

import raftlog
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Order
from tests.recipes import recipe

PAGE = "docs/howto/exactly-once.md"
ANN, BOB = User(pk=1), User(pk=2)


@pytest.fixture(params=["order_by_command", "order_by_transaction"])
def post(request, leader):
    """Calls one of the views, and returns the status and the body."""
    items = {name: commands.add_item.propose(name=name) for name in ("nail", "screw")}
    orders = SimpleNamespace(create=functools.partial(Order.objects.create, made_at=timezone.now()))
    names = {"buy": commands.order, "Order": SimpleNamespace(objects=orders)}
    names |= {"raftlog": raftlog, "require_POST": require_POST, "transaction": transaction}
    exec(recipe(PAGE, "idempotency-key") + recipe(PAGE, "idempotent-views"), names)

    def post(user=ANN, key="k", item="nail", quantity=2):
        headers = {} if key is None else {"Idempotency-Key": key}
        sent = RequestFactory().post(f"/items/{items[item]}/", {"quantity": quantity}, headers=headers)
        sent.user = user
        response = names[request.param](sent, item_id=items[item])
        return response.status_code, json.loads(response.content)

    return post


def test_a_repeat_gets_the_first_result(post):
    assert post() == post() == (200, {"order": Order.objects.get().pk})


def test_a_user_never_gets_the_result_of_another(post):
    first, second = post(ANN), post(BOB)
    assert {first[1]["order"], second[1]["order"]} == set(Order.objects.values_list("pk", flat=True))
    assert first != second


@pytest.mark.parametrize("other", [{"quantity": 3}, {"item": "screw"}], ids=["body", "path"])
def test_a_key_that_is_reused_for_another_request_is_refused(post, other):
    assert [post()[0], post(**other)[0]] == [200, 422]
    assert Order.objects.count() == 1


def test_a_request_without_a_user_or_a_valid_key_is_refused(post):
    assert post(AnonymousUser())[0] == 403
    assert [post(key=key)[0] for key in (None, "", "k" * 201, "a\tb")] == [400] * 4
    assert not Order.objects.exists()
