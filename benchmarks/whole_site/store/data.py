"""The initial rows, and the totals that show whether a write was lost or applied twice."""

import datetime
import random

from django.contrib.auth.models import User
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.db.models import Sum
from django.utils import timezone

from benchmarks.whole_site.store import models
from benchmarks.whole_site.workloads import CUSTOMERS, DISTRICTS, ITEMS, PRODUCTS, session_key


def fill(users: int, warehouses: int) -> None:
    call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)
    _fill_warehouses(warehouses)
    _fill_shop(users)
    _add([models.Counter(id=1)])


def _add(rows) -> None:
    rows = list(rows)
    type(rows[0]).objects.bulk_create(rows, batch_size=2000)


def _upto(last: int) -> range:
    return range(1, last + 1)


def _fill_warehouses(count: int) -> None:
    now, districts = timezone.now(), _upto(count * DISTRICTS)
    customers = [((d - 1) * CUSTOMERS + c, d, c) for d in districts for c in _upto(CUSTOMERS)]
    _add(models.Warehouse(id=w) for w in _upto(count))
    _add(
        models.District(id=d, warehouse_id=(d - 1) // DISTRICTS + 1, number=(d - 1) % DISTRICTS + 1) for d in districts
    )
    _add(models.Customer(id=key, district_id=d, number=c, name=f"c{c}") for key, d, c in customers)
    _add(models.Item(id=i, name=f"item {i}", price=i % 90 + 1) for i in _upto(ITEMS))
    _add(models.Stock(warehouse_id=w, item_id=i) for w in _upto(count) for i in _upto(ITEMS))
    _add(models.Order(district_id=d, customer_id=key, number=-c, at=now) for key, d, c in customers)
    orders = models.Order.objects.values_list("id", flat=True)
    _add(models.OrderLine(order_id=o, item_id=i, quantity=0, amount=0) for o in orders for i in (1, 2))
    _add(models.Payment(customer_id=key, amount=0, at=now) for key, _, _ in customers)


def _fill_shop(count: int) -> None:
    now, rng, users, products = timezone.now(), random.Random(1), _upto(count), _upto(PRODUCTS)
    later = now + datetime.timedelta(days=9)
    _add(models.Category(id=c, name=f"category {c}") for c in _upto(25))
    _add(models.Product(id=p, category_id=p % 25 + 1, slug=f"p{p}", price=p) for p in products)
    _add(models.Review(product_id=p, stars=stars) for p in products for stars in (2, 4, 5))
    _add(models.Offer(product_id=rng.choice(products), until=later) for _ in products)
    _add(User(id=u, username=f"u{u}", password="!") for u in users)
    logged_in = {
        "_auth_user_backend": "django.contrib.auth.backends.ModelBackend",
        "_auth_user_hash": User(password="!").get_session_auth_hash(),
    }
    encode = SessionStore().encode
    _add(Session(session_key(u), encode({"_auth_user_id": str(u), **logged_in}), later) for u in users)
    _add(models.Profile(user_id=u) for u in users)
    _add(models.Address(user_id=u, street=f"street {n}") for u in users for n in (1, 2))
    _add(models.Notice(user_id=u, read_at=at) for u in users for at in (now, None, None))
    _add(models.Wish(user_id=u, product_id=rng.choice(products)) for u in users for _ in range(3))
    _add(models.Cart(id=u, user_id=u) for u in users)
    _add(models.CartLine(cart_id=u, product_id=p) for u in users for p in rng.sample(products, 5))
    _add(models.Event(user_id=u, what="", at=now) for u in users for _ in range(4))


def totals() -> dict[str, list[int]]:
    """Map each view to numbers that must all equal the count of its acknowledged writes."""

    def total(model, field):
        return int(model.objects.aggregate(total=Sum(field))["total"])

    orders = models.Order.objects.filter(number__gt=0).count()
    numbered = total(models.District, "next_order") - models.District.objects.count()
    unbooked = total(models.Stock, "sold") - total(models.OrderLine, "quantity")
    paid = [total(models.Warehouse, "ytd"), total(models.District, "ytd"), total(models.Payment, "amount")]
    return {
        "new_order": [orders, numbered, orders + unbooked],
        "payment": [total(models.Customer, "payments"), *(amount // 10 for amount in paid)],
        "shop": [total(models.Cart, "changes"), models.Event.objects.exclude(what="").count()],
        "counter": [total(models.Counter, "n")],
    }
