"""A host may be unable to write. It answers 503 if another host may take the request, and continues with reads."""

import asyncio
import json
import logging

import pytest
from asgiref.sync import sync_to_async
from django import template
from django.contrib.sessions.backends.db import SessionStore as DatabaseSessions
from django.contrib.sessions.base_session import AbstractBaseSession
from django.db import connections, models
from django.http import Http404, HttpResponse, JsonResponse
from django.test import AsyncClient, Client, override_settings
from django.urls import path
from django.utils import translation
from django.utils.translation import trans_real

from raftlog.client.effects import SHORT_TIMEOUT
from raftlog.client.node_log import log_for
from raftlog.commands.decorator import command
from raftlog.exceptions import CommandNotSupported, NotProposed, OutcomeUnknown
from raftlog.exceptions.database import DatabaseMissing
from raftlog.middleware import ServiceUnavailableMiddleware
from tests.client.one_node import one_node, sqlite_settings


class Leaflet(models.Model):
    text = models.TextField()

    class Meta:
        app_label = "tests_backends"

    def __str__(self):
        return self.text


class Kept(AbstractBaseSession):
    class Meta:
        app_label = "tests_backends"

    @classmethod
    def get_session_store_class(cls):
        return SessionStore


class SessionStore(DatabaseSessions):
    @classmethod
    def get_model_class(cls):
        return Kept


@command
def note_down(*, text: str) -> int:
    return Leaflet.objects.create(text=text).pk


def write(request):
    Leaflet.objects.create(text="written")
    return HttpResponse("written")


async def write_async(request):
    await sync_to_async(write)(request)
    return HttpResponse("written")


async def propose_async(request):
    return JsonResponse({"pk": await note_down.apropose(text="proposed")})


def propose_command(request):
    return JsonResponse({"pk": note_down.propose(text="proposed")})


def write_then_fail(request):
    Leaflet.objects.create(text="first")
    NODE[0].unavailable = True
    Leaflet.objects.create(text="second")


def read(request):
    return HttpResponse(f"{Leaflet.objects.count()} notes")


def remember(request):
    request.session["seen"] = request.session.get("seen", 0) + 1
    return HttpResponse("seen")


def continue_without(request):
    try:
        Leaflet.objects.create(text="nice to have")
    except NotProposed:
        return HttpResponse("without", status=int(request.GET.get("status", 200)))


def fail(request):
    try:
        Leaflet.objects.create(text="nice to have")
    except NotProposed:
        pass
    raise ZeroDivisionError


def forget_response(request):
    continue_without(request)


def too_new(request):
    raise CommandNotSupported("b has older code")


def missing(request):
    raise Http404


def unknown(request):
    raise OutcomeUnknown("no answer", "")


def without_database(get_response):
    """A middleware on a host whose node has never run."""

    def middleware(request):
        get_response(request)
        raise DatabaseMissing

    return middleware


def toolbar(get_response):
    """A middleware that runs a query on the way out, by which time the node is down."""

    def middleware(request):
        response = get_response(request)
        NODE[0].unavailable = True
        connections["default"].close()
        Leaflet.objects.count()
        return response

    return middleware


register = template.Library()


@register.simple_tag
def menu():
    return Leaflet.objects.count()


VIEWS = [write, write_async, propose_async, propose_command, write_then_fail, read, remember]
VIEWS += [continue_without, fail, forget_response, too_new, missing, unknown]
urlpatterns = [path(f"{view.__name__}/", view) for view in VIEWS]
NODE = []  # the running node, for views
HTML = {"Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"}


@pytest.fixture(scope="module")
def running(tmp_path_factory, django_db_blocker):
    settings = sqlite_settings(tmp_path_factory.mktemp("site"))
    with django_db_blocker.unblock(), one_node(settings, Leaflet, Kept) as node:
        yield node


@pytest.fixture(params=["ServiceUnavailableMiddleware", "RetryConflictsMiddleware"])
def node(request, running):
    running.unavailable = False
    running.answer_unknown = lambda payloads: False
    NODE[:] = [running]
    with override_settings(
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        SESSION_ENGINE=__name__,
        MIDDLEWARE=[
            f"raftlog.middleware.{request.param}",
            "django.contrib.sessions.middleware.SessionMiddleware",
        ],
    ):
        yield running


@pytest.fixture
def client():
    return Client(raise_request_exception=False)


@pytest.mark.parametrize("path", ["/write/", "/propose_command/", "/write_async/", "/propose_async/"])
def test_a_write_without_a_node_gets_503_with_retry_after(node, client, path):
    node.unavailable = True
    response = client.post(path)
    assert (response.status_code, response["Retry-After"]) == (503, "1")
    assert response["Content-Type"] == "application/problem+json"
    assert json.loads(response.content)["detail"] == "Nothing was changed. Please try again."
    node.unavailable = False
    assert client.post(path).status_code == 200


@pytest.mark.parametrize("logger", ["django.request", "raftlog.middleware"])
@pytest.mark.parametrize("path", ["/write/", "/write_async/"])
def test_a_log_handler_does_not_wait_for_the_cluster_again(node, client, monkeypatch, path, logger):
    timeouts, handler = [], logging.Handler()
    handler.emit = lambda record: timeouts.append(log_for("default").timeout)
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [handler])
    node.unavailable = True
    assert client.post(path).status_code == 503
    assert timeouts == [SHORT_TIMEOUT]
    assert log_for("default").timeout > SHORT_TIMEOUT


def test_a_commit_without_a_node_gets_503(node, client, monkeypatch):
    monkeypatch.setitem(connections["default"].settings_dict, "ATOMIC_REQUESTS", True)
    assert client.post("/write/").status_code == 200  # reserves a block of keys
    monkeypatch.setattr(log_for("default"), "timeout", 0.1)  # for which the commit waits for the node to restart
    node.unavailable = True
    assert client.post("/write/").status_code == 503


def test_a_balancer_can_tell_a_refusal_from_a_views_own_503(node, client, rf, caplog):
    headers = {"X-Raftlog-Retry-Status": "425"}
    own = ServiceUnavailableMiddleware(lambda request: HttpResponse(status=503))(rf.post("/", headers=headers))
    assert own.status_code == 503
    node.unavailable = True
    async_client = AsyncClient(raise_request_exception=False)
    for response in client.post("/write/", headers=headers), asyncio.run(async_client.post("/write/", headers=headers)):
        assert (response.status_code, response["X-Raftlog-Status"]) == (425, "503")
    assert [record.status_code for record in caplog.records if record.name == "django.request"] == [503, 503]


def test_a_write_without_a_node_gets_503_under_asgi(node):
    node.unavailable = True
    for address in ["/write/", "/write_async/", "/propose_async/"]:
        response = asyncio.run(AsyncClient(raise_request_exception=False).post(address))
        assert (response.status_code, response["Retry-After"]) == (503, "1")


def test_a_browser_gets_a_page_that_the_project_can_replace(node, client, tmp_path):
    node.unavailable = True
    response = client.post("/write/", headers=HTML)
    assert response["Content-Type"].startswith("text/html")
    assert b"<h1>Service temporarily unavailable</h1>" in response.content
    assert b"the node is not there" not in response.content  # only the log and DEBUG show the reason
    with override_settings(DEBUG=True):
        assert b"the node is not there" in client.post("/write/", headers=HTML).content
    (tmp_path / "503.html").write_text("<p>Our shop: {{ detail }}")
    engine = {"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": [tmp_path]}
    with override_settings(TEMPLATES=[engine]):
        response = client.post("/write/", headers=HTML)
    assert (response.status_code, response["Retry-After"]) == (503, "1")
    assert response.content == b"<p>Our shop: Nothing was changed. Please try again."


def test_the_page_is_translated(node, client, monkeypatch):
    node.unavailable = True
    catalog = {"Service temporarily unavailable": "Dienst nicht verfügbar"}
    monkeypatch.setattr(trans_real.translation("de"), "gettext", lambda text: catalog.get(text, text))
    with translation.override("de"):
        page = client.post("/write/", headers=HTML).content.decode()
    assert '<html lang="de">' in page
    assert "<h1>Dienst nicht verfügbar</h1>" in page


def test_a_session_that_cannot_be_saved_gets_503_instead_of_400(node, client):
    assert client.get("/remember/").status_code == 200
    node.unavailable = True
    response = client.get("/remember/")  # Django alone would answer 400, "the session was deleted"
    assert (response.status_code, response["Retry-After"]) == (503, "1")
    assert Client(raise_request_exception=False).get("/remember/").status_code == 503  # a new one


def test_only_stale_reads_work_without_a_node(node, client):
    node.unavailable = True
    connections["default"].close()
    assert client.get("/read/").status_code == 503
    with override_settings(RAFTLOG={"MAX_STALENESS": float("inf")}):
        assert b" notes" in client.get("/read/").content
    assert client.get("/continue_without/").content == b"without"
    response = client.get("/continue_without/?status=400")  # the view's own status, because it has no session to save
    assert (response.status_code, response.content) == (400, b"without")


@pytest.mark.parametrize(("method", "status"), [("post", 500), ("patch", 500), ("get", 503), ("put", 503)])
@pytest.mark.parametrize("path", ["/write/", "/propose_command/"])
def test_an_unknown_outcome_gets_503_only_for_methods_that_may_be_repeated(node, client, path, method, status):
    client.post(path)  # makes a session, and reserves a block of keys
    node.answer_unknown = lambda payloads: True
    response = getattr(client, method)(path)
    assert response.status_code == status
    assert response.has_header("Retry-After") == (status == 503)
    assert ("outcome of your request is unknown" in json.loads(response.content)["title"]) == (status == 500)


def test_a_request_that_has_written_before_it_fails_gets_500(node, client):
    response = client.post("/write_then_fail/")
    assert response.status_code == 500
    assert not response.has_header("Retry-After")


def test_errors_of_the_project_get_500(node, client):
    node.unavailable = True
    assert client.post("/fail/").status_code == 500
    assert client.post("/too_new/").status_code == 500


@pytest.mark.parametrize("is_async", [False, True], ids=["wsgi", "asgi"])
@pytest.mark.parametrize("error_pages", [[], ["500.html", "503.html"]], ids=["plain", "error pages that query"])
def test_an_outage_gets_503_if_a_middleware_queries_after_the_view(node, settings, tmp_path, error_pages, is_async):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.toolbar"]
    for name in error_pages:
        (tmp_path / name).write_text("{% menu %}")
    backend = "django.template.backends.django.DjangoTemplates"
    settings.TEMPLATES = [{"BACKEND": backend, "DIRS": [tmp_path], "OPTIONS": {"builtins": [__name__]}}]

    def status_of(path):
        if is_async:
            return asyncio.run(AsyncClient(raise_request_exception=False).post(path, headers=HTML)).status_code
        return Client(raise_request_exception=False).post(path, headers=HTML).status_code

    assert status_of("/write/") == 500  # the view has committed before the outage
    assert [status_of(path) for path in ("/write/", "/read/", "/missing/")] == [503, 503, 503]


@pytest.mark.parametrize("path", ["/write/", "/propose_command/", "/fail/"])
def test_a_later_outage_does_not_hide_an_unknown_outcome_or_an_error_of_the_view(node, client, settings, path):
    Client().post("/write/")  # makes a session, and reserves a block of keys
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.toolbar"]
    node.unavailable = path == "/fail/"
    node.answer_unknown = lambda payloads: True
    assert client.post(path).status_code == 500


@pytest.mark.parametrize(("path", "status"), [("/missing/", 503), ("/unknown/", 500)])
def test_any_outage_in_a_middleware_is_recognized(node, client, settings, path, status):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.without_database"]
    assert client.post(path).status_code == status
    assert asyncio.run(AsyncClient(raise_request_exception=False).post(path)).status_code == status


@pytest.fixture
def templates(settings, tmp_path):
    backend = "django.template.backends.django.DjangoTemplates"
    settings.TEMPLATES = [{"BACKEND": backend, "DIRS": [tmp_path], "OPTIONS": {"builtins": [__name__]}}]
    return tmp_path


@pytest.mark.parametrize("source", [None, "{% menu %}", "{% extends 'gone.html' %}", "{% url 'gone' %}", "{% if %}"])
def test_an_error_of_the_projects_page_is_logged(node, client, templates, caplog, source):
    if source:
        (templates / "503.html").write_text(source)
    node.unavailable = True
    response = client.post("/write/", headers=HTML)
    assert (response.status_code, b"Nothing was changed" in response.content) == (503, True)
    assert ("503.html could not be rendered" in caplog.text) == bool(source)


@pytest.mark.parametrize("source", ["Sorry", "{% menu %}"])
@pytest.mark.parametrize(("path", "kind"), [("/fail/", ZeroDivisionError), ("/forget_response/", ValueError)])
def test_a_bug_during_an_outage_gets_500_and_is_logged(node, client, templates, caplog, source, path, kind):
    (templates / "500.html").write_text(source)
    node.unavailable = True
    assert client.post(path).status_code == 500
    assert asyncio.run(AsyncClient(raise_request_exception=False).post(path)).status_code == 500
    assert [each.exc_info[0] for each in caplog.records if each.name == "django.request"] == [kind, kind]
