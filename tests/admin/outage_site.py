"""An admin site on a host that cannot reach the other nodes."""

from types import SimpleNamespace

import pytest
from django.contrib.admin import AdminSite
from django.contrib.auth.models import User
from django.urls import path, resolve

from tests.operations.status import reports

ALONE = reports.status("a", leader_id="")
urlpatterns = []


@pytest.fixture
def outage(with_admin, settings, monkeypatch):
    from raftlog.admin import outage

    unserved, site = AdminSite("office"), AdminSite("office")
    unserved.register(User)
    monkeypatch.setitem(globals(), "urlpatterns", [path("office/", site.urls), path("shop/", print)])
    settings.ROOT_URLCONF, settings.STATIC_URL = __name__, "/static/"
    monkeypatch.setattr(outage, "report_of_cluster", lambda: reports.report_of(reports.settings(), a=ALONE))
    return SimpleNamespace(module=outage, sites=(unserved, site))


def request_for(rf, url, user):
    request = rf.get(url, headers={"accept": "text/html"})
    request.resolver_match, request.user = resolve(url), user
    return request
