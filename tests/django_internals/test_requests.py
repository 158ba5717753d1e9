"""What raftlog reads and replaces on requests, responses and sessions has the effect that raftlog assumes."""

import io

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.middleware import AuthenticationMiddleware
from django.contrib.sessions.backends.cache import SessionStore
from django.http import HttpResponse
from django.test import AsyncRequestFactory, RequestFactory
from django.urls import URLResolver, path
from django.urls.resolvers import RoutePattern

from raftlog.django_internals import http
from raftlog.django_internals.auth import loaded_user


@pytest.mark.parametrize("factory", [RequestFactory, AsyncRequestFactory])
def test_a_request_shows_whether_its_body_has_been_read(factory):
    request = factory().post("/", b"body", "text/plain")
    assert not http.has_read_body(request)
    request.read(1)
    assert http.has_read_body(request)
    assert http.body_stream(request).read() == b"ody"


def test_a_request_reads_its_body_from_the_stream_that_it_is_given():
    request = RequestFactory().post("/", b"body", "text/plain")
    limit = http.limit_of(http.body_stream(request))
    http.set_body_stream(request, io.BytesIO(b"text and more"), limit)
    assert request.body == b"text"


def test_a_response_calls_the_function_when_it_is_closed(db):
    response, calls = HttpResponse(), []
    http.call_on_close(response, lambda: calls.append(True))
    assert not calls
    response.close()
    assert calls == [True]


def test_a_resolver_shows_its_patterns_once_it_has_loaded_them():
    patterns = [path("page", HttpResponse)]
    resolver = URLResolver(RoutePattern(""), patterns)
    assert not http.loaded_patterns(resolver)
    resolver.resolve("page")
    assert http.loaded_patterns(resolver) == patterns


@pytest.mark.parametrize(
    "load", [lambda request: request.user.pk, lambda request: async_to_sync(request.auser)()], ids=["user", "auser"]
)
def test_a_request_shows_its_user_once_something_has_loaded_it(load):
    request = RequestFactory().get("/")
    request.session = SessionStore()
    AuthenticationMiddleware(HttpResponse).process_request(request)
    assert loaded_user(request) is None
    load(request)
    assert loaded_user(request).is_anonymous
