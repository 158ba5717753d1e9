"""The admin, whose list of flags is filtered, and a view that runs what the test client has put into the request."""

from typing import Any

from django.contrib import admin
from django.http import HttpRequest, HttpResponse
from django.urls import path

from benchmarks.features.models import Flag, Visit


class Visits(admin.TabularInline):  # type: ignore[type-arg]
    model = Visit


@admin.register(Flag)
class FlagAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    actions = ("use",)
    inlines = (Visits,)

    def get_queryset(self, request: HttpRequest) -> Any:
        return super().get_queryset(request).exclude(name="")

    def use(self, request: HttpRequest, queryset: Any) -> None:
        for flag in queryset:
            flag.uses += 1
            flag.save()


def call(request: HttpRequest) -> HttpResponse:
    request.META["function"]()
    return HttpResponse()


urlpatterns = [path("admin/", admin.site.urls), path("call/", call)]
