"""A host is not ready while its web server is down or hangs, unless the cluster is what holds it up."""

import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from raftlog import conf
from raftlog.middleware import ServiceUnavailableMiddleware
from raftlog.node import web_server
from raftlog.operations.status.probe_paths import PING
from tests.waiting import wait_until


@pytest.mark.slow
def test_only_a_silence_that_the_cluster_causes_is_excused(monkeypatch):
    monkeypatch.setattr(web_server, "INTERVAL", 0.01)
    monkeypatch.setattr(web_server, "MAX_SILENCE", 0.5)
    has_free_worker, is_migrating = threading.Event(), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            has_free_worker.wait()
            self.send_error(404)

    def problem():
        return "".join(each.text for each in watch.not_ready_reasons())

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=[0.01]).start()
    settings = conf.load_settings({"WEB_SERVER": f"127.0.0.1:{server.server_port}"})
    watch = web_server.WebServerWatch(settings, is_migrating.is_set, print)
    watch.start()
    try:
        assert "has not answered yet" in problem()
        has_free_worker.set()
        wait_until(lambda: not problem())
        has_free_worker.clear()
        wait_until(lambda: "has not answered for" in problem())
        is_migrating.set()
        time.sleep(1)
        wait_until(lambda: not problem())
        has_free_worker.set()
        server.shutdown()
        server.server_close()
        wait_until(lambda: "cannot be reached" in problem())
    finally:
        has_free_worker.set()
        server.shutdown()
        watch.ask_to_stop()
        assert watch.join(30) == []


def test_the_request_reaches_nothing_that_could_make_a_query(rf):
    assert ServiceUnavailableMiddleware(pytest.fail)(rf.get(PING)).status_code == 204


def test_an_address_without_a_port_is_refused():
    with pytest.raises(conf.SettingsError, match="WEB_SERVER"):
        conf.load_settings({"WEB_SERVER": "localhost"})


@pytest.mark.slow
def test_a_reset_request_counts_as_silence_and_requests_have_the_script_name(monkeypatch):
    monkeypatch.setattr(web_server, "INTERVAL", 0.01)
    monkeypatch.setenv("SCRIPT_NAME", "/shop")
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if not paths:
                self.send_error(404)
            paths.append(self.path)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        settings = conf.load_settings({"WEB_SERVER": f"127.0.0.1:{server.server_port}"})
        watch = web_server.WebServerWatch(settings, lambda: True, print)
        watch.start()
        try:
            wait_until(lambda: len(paths) > 3)
            assert (watch.not_ready_reasons(), paths[0]) == ([], f"/shop{PING}")
        finally:
            watch.ask_to_stop()
            assert watch.join(30) == []
            server.shutdown()
