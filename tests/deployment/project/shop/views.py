import os
import socket

from django.db import transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path

from shop.models import Order


def home(request):
    return HttpResponse("Welcome")


def orders(request, customer):
    """Place an order, or list the customer's. The session counts them too."""
    if request.method == "POST":
        with transaction.atomic():
            order = Order.objects.create(customer=customer, picture=request.FILES["picture"])
        request.session["orders"] = request.session.get("orders", 0) + 1
        return JsonResponse({"id": order.pk, "picture": order.picture.url})
    return JsonResponse(
        {
            "ids": list(Order.objects.filter(customer=customer).order_by("pk").values_list("pk", flat=True)),
            "in_session": request.session.get("orders", 0),
            "host": os.environ.get("RAFTLOG_NODE_ID") or socket.gethostname(),
            "is_next_release": hasattr(Order, "is_gift"),
        }
    )


urlpatterns = [path("", home), path("orders/<customer>", orders)]
