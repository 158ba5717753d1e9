"""A project's own AdminSite with raftlog's pages, and a client that is logged in as a superuser."""

import types

import pytest
from django.contrib.auth.models import User
from django.urls import path

import raftlog.admin
from raftlog.models import Schedule, ScheduledCall


@pytest.fixture
def site(with_admin, settings, client):
    from django.contrib.admin import AdminSite

    class SecondFactorSite(AdminSite):
        is_verified = True

        def has_permission(self, request):
            return self.is_verified and super().has_permission(request)

    site = SecondFactorSite(name="office")
    for _ in range(2):
        raftlog.admin.register(site)
    settings.ROOT_URLCONF = urls = types.ModuleType("urls")
    urls.urlpatterns = [path("office/", site.urls)]
    settings.STATIC_URL = "/static/"
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ]
    client.force_login(User.objects.create_superuser("ada"))
    ScheduledCall.objects.create(pk=1, command="1", body=b"", run_after=1)
    Schedule.objects.create(command="1", expression="0 3 * * *", time_zone="UTC", advanced_to=0, next_at=0)
    return site
