from datetime import timedelta

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib import admin
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from tests.setups.callers import IS_ASYNC, REPLICATED, propose, schedule
from tests.setups.shop.commands import charge


def as_view(function):
    async def view(request, account):
        return await sync_to_async(function)(request, account)

    # Django refuses an async view under ATOMIC_REQUESTS, so there the ASGI handler gets a synchronous one.
    return view if IS_ASYNC and "atomic" not in settings.SETUP else function


@transaction.non_atomic_requests(using=REPLICATED)
@as_view
def proposes(request, account):
    return HttpResponse(propose(charge, account, 1000), status=int(request.headers.get("Status", 200)))


@as_view
def proposes_without_mark(request, account):
    return HttpResponse(propose(charge, account, 1000))


@as_view
def writes(request, account):
    return HttpResponse(charge(account, 1000), status=int(request.headers.get("Status", 200)))


@as_view
def schedules_and_fails(request, account):
    schedule(charge.using(run_after=timedelta(hours=1), schedule_key=str(account)), account, 1)
    raise LookupError


urlpatterns = [
    path("admin/", admin.site.urls),
    path("proposes/<int:account>", proposes),
    path("proposes-without-mark/<int:account>", proposes_without_mark),
    path("writes/<int:account>", writes),
    path("schedules-and-fails/<int:account>", schedules_and_fails),
]
