from django.http import HttpResponse
from django.urls import path

from shop.commands import rename
from shop.models import Item


def add(request):
    Item.objects.create(name="new")
    return HttpResponse(rename.propose(name="live"))


urlpatterns = [path("add", add)]
