"""The project's AdminSite decides who reaches raftlog's views, actions and tickets, and no tenant does."""

import re

import pytest
from django.db import connections
from django.http import HttpResponse

from raftlog.admin import tickets
from raftlog.admin.tabs import LIVE
from raftlog.models import Cluster, Schedule, ScheduledCall

pytestmark = pytest.mark.django_db

MODELS = (Cluster, Schedule, ScheduledCall)


def every_response(site, client):
    """Request each view, with each query of a live page and with each action."""
    for model in MODELS:
        model_admin = site.get_model_admin(model)
        for pattern in model_admin.urls:
            if pattern.name is None:  # Django's redirect to an object's page
                continue
            url = f"/office/raftlog/{model._meta.model_name}/{re.sub('<.*?>', '1', str(pattern.pattern))}"
            yield from (client.get(url + query) for query in ("", "?since=0", "?ticket"))
            for action in model_admin.actions or ("remove", "transfer"):
                data = {"action": action, "_selected_action": "1", "post": "yes", "node_id": "a", "confirmed": "yes"}
                yield client.post(url, data)


def assert_nothing_has_changed():
    assert ScheduledCall.objects.values_list("pk", "run_after").get() == (1, 1)
    assert not Schedule.objects.get().paused_at


def test_a_site_that_refuses_the_user_refuses_every_view_action_and_ticket(site, client):
    site.is_verified = False
    redirects = [response.get("Location", "") for response in every_response(site, client)]
    assert len(redirects) > 100
    assert all(each.startswith("/office/login/") for each in redirects)
    assert_nothing_has_changed()


@pytest.mark.parametrize("page", LIVE)
def test_a_site_that_admits_the_user_issues_a_ticket_with_the_users_rights(site, client, page):
    response = client.get("/office/raftlog/cluster/" + ("" if page == "cluster" else f"{page}/") + "?ticket")
    ticket = tickets.verify(response.json()["ticket"])
    assert (ticket.page, "change_members" in ticket.rights) == (page, True)
    assert "no-store" in response["Cache-Control"]


def test_the_superuser_of_a_tenant_is_refused(site, client, monkeypatch):
    monkeypatch.setattr(connections["default"], "schema_name", "public", raising=False)
    assert client.get("/office/raftlog/scheduledcall/").status_code == 200
    monkeypatch.setattr(connections["default"], "schema_name", "north")
    responses = list(every_response(site, client))
    assert {response.status_code for response in responses} == {403}
    assert site.get_app_list(responses[0].wsgi_request) == []
    assert_nothing_has_changed()


@pytest.mark.parametrize("name", ["schedule", "scheduledcall"])
def test_the_global_actions_of_a_site_are_not_offered(site, client, name):
    site.add_action(lambda *_: HttpResponse("exported"), "export")
    url = f"/office/raftlog/{name}/"
    assert ['value="export"' in (text := client.get(url).text), 'value="run_now"' in text] == [False, True]
    assert client.post(url, {"action": "export", "index": 0, "_selected_action": "1"}).content != b"exported"
