"""Other processes can see whether a request is being served, however it ends."""

import asyncio
import io
import os
import threading

import pytest
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.signals import request_finished, request_started
from django.db import close_old_connections
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

from raftlog.client import in_flight
from raftlog.raft.log.markers import REQUESTS, mark
from tests.waiting import wait_until


async def ask(request):
    return HttpResponse(str(in_flight.has_requests(in_flight.own_data_dir())))


urlpatterns = [path("stream", lambda request: StreamingHttpResponse(["a"])), path("ask", ask)]


@pytest.fixture
def is_busy(settings, tmp_path):
    settings.RAFTLOG, settings.ROOT_URLCONF = {"DATA_DIR": tmp_path}, __name__
    settings.MIDDLEWARE, settings.ALLOWED_HOSTS = [], ["*"]
    in_flight.own_data_dir.cache_clear()
    mark(tmp_path, REQUESTS)
    for signal in (request_started, request_finished):
        signal.disconnect(close_old_connections)
    yield lambda: in_flight.has_requests(tmp_path)
    for signal in (request_started, request_finished):
        signal.connect(close_old_connections)
    in_flight.own_data_dir.cache_clear()


def begin_request():
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": "/stream", "HTTP_HOST": "shop", "wsgi.input": io.BytesIO()}
    return WSGIHandler()(environ, lambda status, headers: None)


def test_a_request_counts_until_its_response_is_sent_also_beside_one_in_another_thread(is_busy):
    assert not is_busy()
    response = begin_request()
    other = threading.Thread(target=lambda: begin_request().close())
    other.start()
    other.join()
    assert is_busy()
    response.close()
    assert not is_busy()


def test_an_asgi_request_counts_too(is_busy):
    sent = []

    async def main():
        events = asyncio.Queue()
        events.put_nowait({"type": "http.request"})

        async def send(event):
            sent.append(event.get("body"))

        await ASGIHandler()({"type": "http", "method": "GET", "path": "/ask", "headers": []}, events.get, send)

    asyncio.run(main())
    assert (b"True" in sent, is_busy()) == (True, False)


def test_a_request_whose_end_django_does_not_report_ends_with_its_thread(is_busy):
    seen = []
    thread = threading.Thread(target=lambda: seen.extend([begin_request(), is_busy()]))
    thread.start()
    thread.join()
    assert seen[1]
    wait_until(lambda: not is_busy())


def test_a_child_that_a_view_has_forked_does_not_keep_the_request_open(is_busy):
    read_end, write_end = os.pipe()
    response = begin_request()
    if not (pid := os.fork()):
        os.read(read_end, 1)
        os._exit(0)
    response.close()
    was_busy = is_busy()
    os.write(write_end, b"x")
    os.waitpid(pid, 0)
    os.close(read_end)
    os.close(write_end)
    assert not was_busy


def test_a_request_does_not_need_the_file(is_busy, tmp_path):
    (tmp_path / REQUESTS).unlink()
    response = begin_request()
    assert (response.status_code, is_busy()) == (200, False)
    response.close()
