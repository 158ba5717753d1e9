"""The requests that an open page makes by itself neither extend the Django session nor end it."""

import pytest
from django.contrib.auth import logout
from django.contrib.auth.models import User
from django.contrib.sessions.backends import cache

from raftlog.operations.divergence.comparison_requests import RowComparison
from tests.admin.comparisons import show_comparison

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("site")]

PAGE = "/office/raftlog/cluster/"


def note_activity(get_response):
    """Middleware that writes to the session before the view and after it, as those for an idle logout do."""

    def middleware(request):
        request.session["requests"] = request.session.get("requests", 0) + 1
        response = get_response(request)
        request.session.set_expiry(60)
        request.session.save()
        return response

    return middleware


def log_out_idle_user(get_response):
    def middleware(request):
        logout(request)
        return get_response(request)

    return middleware


@pytest.fixture
def saves(site, settings, client, monkeypatch):
    settings.SESSION_ENGINE = cache.__name__
    client.cookies.clear()
    client.force_login(User.objects.get())
    saved, save = [], cache.SessionStore.save
    monkeypatch.setattr(cache.SessionStore, "save", lambda self, **options: saved.append(save(self, **options)))
    return saved


@pytest.mark.parametrize("query", ["?since=0", "?ticket"])
@pytest.mark.parametrize("has_middleware", [False, True])
def test_only_a_users_own_request_extends_the_session(settings, client, saves, query, has_middleware):
    if has_middleware:
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.note_activity"]
    else:
        settings.SESSION_SAVE_EVERY_REQUEST = True
    response = client.get(PAGE + query)
    assert (response.status_code, "sessionid" in response.cookies, saves) == (200, False, [])
    assert client.get(PAGE).cookies["sessionid"].value
    assert saves


@pytest.mark.parametrize(("withdrawn", "status"), [("is_superuser", 403), ("is_staff", 302)])
def test_a_refused_request_does_not_extend_it_either(settings, client, saves, withdrawn, status):
    settings.SESSION_SAVE_EVERY_REQUEST = True
    User.objects.update(**{withdrawn: False})
    assert (client.get(PAGE + "?ticket").status_code, saves) == (status, [])


def test_a_logout_still_reaches_the_browser(settings, client):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.log_out_idle_user"]
    assert client.get(PAGE + "?ticket").cookies["sessionid"].value == ""


def test_the_refresh_during_a_comparison_does_not_extend_the_session(settings, client, saves, monkeypatch):
    settings.SESSION_SAVE_EVERY_REQUEST = True
    show_comparison(monkeypatch, RowComparison())
    refresh = client.get(PAGE + "consistency/")["Refresh"]
    assert saves
    saves.clear()
    response = client.get(PAGE + "consistency/" + refresh.partition("url=")[2])
    assert (response["Refresh"], "sessionid" in response.cookies, saves) == (refresh, False, [])
