"""The views, which are the same on every system. ATOMIC_REQUESTS is on, except in the workloads pages and forms."""

import datetime
import time

from django.db import transaction
from django.db.models import Avg, F
from django.http import HttpResponse
from django.urls import path
from django.utils import timezone

from benchmarks.whole_site.store.models import (
    Address,
    Cart,
    CartLine,
    Category,
    Counter,
    Customer,
    District,
    Event,
    Item,
    Notice,
    Offer,
    Order,
    OrderLine,
    Payment,
    Product,
    Profile,
    Review,
    Stock,
    Warehouse,
    Wish,
)


@transaction.non_atomic_requests
def new_order(request):
    w, d, c = (int(request.GET[name]) for name in "wdc")
    wanted = [int(item) for item in request.GET["items"].split(",")]
    with transaction.atomic():
        warehouse = Warehouse.objects.get(pk=w)
        district = District.objects.select_for_update().get(warehouse=warehouse, number=d)
        number = district.next_order
        district.next_order += 1
        district.save(update_fields=["next_order"])
        customer = Customer.objects.get(district=district, number=c)
        order = Order.objects.create(district=district, customer=customer, number=number, at=timezone.now())
        items, lines = Item.objects.in_bulk(wanted), []
        for stock in Stock.objects.select_for_update().filter(warehouse=warehouse, item__in=wanted).order_by("id"):
            stock.quantity = stock.quantity - 3 if stock.quantity > 12 else stock.quantity + 88
            stock.sold += 3
            stock.save(update_fields=["quantity", "sold"])
            amount = 3 * items[stock.item_id].price * (100 + warehouse.tax)
            lines.append(OrderLine(order=order, item_id=stock.item_id, quantity=3, amount=amount))
        OrderLine.objects.bulk_create(lines)
    return HttpResponse("ok")


@transaction.non_atomic_requests
def payment(request):
    w, d, c = (int(request.GET[name]) for name in "wdc")
    with transaction.atomic():
        warehouse = Warehouse.objects.select_for_update().get(pk=w)
        warehouse.ytd += 10
        warehouse.save(update_fields=["ytd"])
        district = District.objects.select_for_update().get(warehouse=warehouse, number=d)
        district.ytd += 10
        district.save(update_fields=["ytd"])
        customer = Customer.objects.select_for_update().get(district=district, number=c)
        customer.balance -= 10
        customer.payments += 1
        customer.save(update_fields=["balance", "payments"])
        Payment.objects.create(customer=customer, amount=10, at=timezone.now())
    return HttpResponse("ok")


def shop(request):
    """Show a product's page and, for a POST, add the product to the cart. No two users write the same row."""
    user, now = request.user, timezone.now()
    assert user.is_authenticated
    Profile.objects.get(user=user)
    list(Address.objects.filter(user=user))
    Notice.objects.filter(user=user, read_at__isnull=True).count()
    list(Wish.objects.filter(user=user).order_by("-id")[:3])
    Event.objects.filter(user=user, at__gte=now - datetime.timedelta(minutes=1)).count()
    Event.objects.filter(user=user).order_by("-at").first()
    product = Product.objects.get(slug=request.GET["product"])
    Category.objects.filter(pk=product.category_id).first()
    list(Product.objects.filter(category=product.category_id).order_by("price")[:5])
    Review.objects.filter(product=product).aggregate(Avg("stars"))
    Offer.objects.filter(product=product, until__gt=now).exists()
    Wish.objects.filter(user=user, product=product).exists()
    cart = Cart.objects.get(user=user)
    lines = CartLine.objects.filter(cart=cart).order_by("-id")
    list((lines.select_related("product") if "join" in request.GET else lines)[:5])
    if request.method == "POST":
        CartLine.objects.get_or_create(cart=cart, product=product)
        Event.objects.create(user=user, what="added to the cart", at=now)
        cart.changes += 1
        cart.changed_at = now
        cart.save(update_fields=["changes", "changed_at"])
        if "wait" in request.GET:
            time.sleep(float(request.GET["wait"]) / 1000)
    return HttpResponse("ok")


@transaction.non_atomic_requests
def counter(request):
    assert Counter.objects.filter(pk=1).update(n=F("n") + 1) == 1
    return HttpResponse("ok")


urlpatterns = [path(view.__name__, view) for view in (new_order, payment, shop, counter)]
