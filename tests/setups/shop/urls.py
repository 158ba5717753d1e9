from datetime import timedelta

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib import admin
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

import raftlog
from tests.recipes import recipe
from tests.setups.callers import IS_ASYNC, REPLICATED, propose, schedule
from tests.setups.shop.commands import charge

RECIPE = {}
exec(recipe("docs/howto/exactly-once.md", "idempotency-key"), RECIPE)
requires_idempotency_key = RECIPE["requires_idempotency_key"]


def as_view(function):
    async def view(request, account):
        return await sync_to_async(function)(request, account)

    # Django refuses an async view under ATOMIC_REQUESTS, so there the ASGI handler gets a synchronous one.
    return view if IS_ASYNC and "atomic" not in settings.SETUP else function


@transaction.non_atomic_requests(using=REPLICATED)
@as_view
def proposes(request, account):
    return HttpResponse(propose(charge, account, 1000))


@transaction.non_atomic_requests(using=REPLICATED)
@as_view
@requires_idempotency_key
def proposes_once(request, key, scope, account):
    left = propose(charge.using(idempotency_key=key, idempotency_scope=scope), account, int(request.GET["cents"]))
    return HttpResponse(left, status=int(request.headers.get("Status", 200)))


@as_view
@requires_idempotency_key
def writes_once(request, key, scope, account):
    cents = int(request.GET["cents"])
    with raftlog.idempotent(key, scope=scope, request_fingerprint=[request.path, cents]) as once:
        if not once.is_repeat:
            once.result = charge(account, cents)
    return HttpResponse(once.result, status=int(request.headers.get("Status", 200)))


@as_view
def schedules_and_fails(request, account):
    schedule(charge.using(run_after=timedelta(hours=1), schedule_key=str(account)), account, 1)
    raise LookupError


urlpatterns = [
    path("admin/", admin.site.urls),
    path("proposes/<int:account>", proposes),
    path("proposes-once/<int:account>", proposes_once),
    path("writes-once/<int:account>", writes_once),
    path("schedules-and-fails/<int:account>", schedules_and_fails),
]
