from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from reversion.middleware import RevisionMiddleware
from shop.commands import add


class Revisions(RevisionMiddleware):
    atomic = False


def view(request, how):
    ways = {"atomic": transaction.atomic(add.function), "schedule": add.schedule}
    ways.get(how, add.propose)(how)
    return HttpResponse()


async def async_view(request):
    await add.apropose("apropose")
    return HttpResponse()


urlpatterns = [path("apropose", async_view), path("<how>", view)]
