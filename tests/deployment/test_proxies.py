"""What HAProxy and nginx, with the files of `raft deploy`, let through from a client and to it."""

import json
import os
import re
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
from django.http import HttpResponse
from django.test import RequestFactory

from raftlog import conf
from raftlog.contrib.deploy.files import render_files
from raftlog.contrib.deploy.plan import FORWARDING_HEADERS, Choices, plan
from raftlog.exceptions import NotProposed
from raftlog.middleware import ServiceUnavailableMiddleware
from raftlog.middleware.unavailable import unavailable
from raftlog.testing.processes import free_ports
from tests import services
from tests.deployment.hosts import write_nginx_main
from tests.waiting import wait_until

pytestmark = pytest.mark.long("deployment")

SHOWN = ["a.png", "a.jpg", "a.mp4", "a.txt", "a.pdf"]
DOWNLOADED = ["a.html", "a.HTM", "a.svg", "a.xhtml", "a.xml", "a.js", "a"]
urlpatterns = []


def refuse(request):
    if request.path == "/outage/":
        return unavailable(request, NotProposed("there is no leader"), request.raftlog_effects)
    return HttpResponse(status=503)


class EchoHeaders(BaseHTTPRequestHandler):
    """Takes the place of the web server."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(json.dumps([(name.lower(), value) for name, value in self.headers.items()]).encode())

    def do_POST(self):
        """Refuse as a view does or, for /outage/, as ServiceUnavailableMiddleware does."""
        self.server.posted.append(self.path)
        request = RequestFactory().post(self.path, headers=dict(self.headers))
        response = ServiceUnavailableMiddleware(refuse)(request)
        self.send_response(response.status_code)
        for name, value in response.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *arguments):
        pass


def listens(port):
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(program, *arguments, port):
    with subprocess.Popen([services.program(program), *arguments]) as process:
        try:
            wait_until(lambda: listens(port) or process.poll() is not None)
            yield
        finally:
            process.terminate()


class Site(NamedTuple):
    get: Callable
    post: Callable
    web_server: ThreadingHTTPServer


@pytest.fixture
def serve(settings):
    """Starts both proxies, and returns the Site behind them."""
    if os.getuid():
        services.missing("nginx needs root, to change the owner of its directories")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        directory.chmod(0o755)  # for nginx's workers
        settings.ALLOWED_HOSTS, settings.ROOT_URLCONF = ["*"], __name__
        settings.MEDIA_URL, settings.MEDIA_ROOT = "/media/", directory / "media"
        settings.MEDIA_ROOT.mkdir()
        for name in SHOWN + DOWNLOADED:
            (settings.MEDIA_ROOT / name).write_text("an upload")
        node_port, http_port, web_port, public_port = free_ports(4)
        web = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", web_port), EchoHeaders))
        web.posted = []
        threading.Thread(target=web.serve_forever).start()
        stack.callback(web.shutdown)

        def get(path, **headers):
            with closing(HTTPConnection("127.0.0.1", public_port, timeout=60)) as client:
                client.request("GET", path, headers=headers)
                response = client.getresponse()
                assert response.status == 200
                return response.headers, response.read()

        def post(path):
            with closing(HTTPConnection("127.0.0.1", public_port, timeout=60)) as client:
                client.request("POST", path, headers={"Content-Length": "0"})
                response = client.getresponse()
                assert "X-Raftlog-Status" not in response.headers
                return response.status

        def serve(**options):
            node = conf.load_settings({"ADDRESS": f"ws://127.0.0.1:{node_port}", "DATA_DIR": directory / "raft"})
            ports = {"http_port": http_port, "web_port": web_port}
            choices = Choices(name="shop", user="daemon", output=directory, workers=1, **ports, **options)
            files = render_files(plan(node, {}, choices), {})
            (directory / "shop.conf").write_text(files["shop-nginx.conf"])
            balancer = files["haproxy.cfg"].replace("bind :80", f"bind 127.0.0.1:{public_port}")
            # No node runs, so the requests go to the backend that needs none.
            balancer = re.sub(r"use_backend ready .*|log /dev/log .*", "", balancer)
            (directory / "haproxy.cfg").write_text(balancer)
            main = write_nginx_main(directory, directory / "shop.conf")
            stack.enter_context(running("nginx", "-c", main, port=http_port))
            stack.enter_context(running("haproxy", "-db", "-q", "-f", directory / "haproxy.cfg", port=public_port))
            return Site(get, post, web)

        yield serve


def test_an_upload_never_runs_as_a_page_of_the_site(serve):
    get = serve().get
    for name in SHOWN + DOWNLOADED:
        headers, content = get(f"/media/{name}")
        assert (content, headers["X-Content-Type-Options"]) == (b"an upload", "nosniff")
        assert headers["Content-Security-Policy"] == (None if name == "a.pdf" else "sandbox"), name
        assert headers["Content-Disposition"] == (None if name in SHOWN else "attachment"), name


def test_an_upload_that_the_project_serves_is_in_a_sandbox_too(serve):
    get = serve(serve_media=False).get
    assert get("/media/a.html")[0]["Content-Security-Policy"] == "sandbox"
    assert get("/page/")[0]["Content-Security-Policy"] is None


def test_a_client_cannot_forge_a_forwarding_header(serve):
    names = [*FORWARDING_HEADERS, "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "X-Forwarded-Anything"]
    forged = dict.fromkeys([*names, "X-Original-Forwarded-For", "X_Forwarded_For", "SCRIPT_NAME"], "forged")
    get = serve(serve_media=False).get
    for path in ("/page/", "/media/a.html"):
        received = json.loads(get(path, Host="shop.example", **forged)[1])
        assert sorted(received) == [
            ["accept-encoding", "identity"],
            ["connection", "close"],
            ["host", "shop.example"],
            ["x-forwarded-for", "127.0.0.1"],
            ["x-forwarded-proto", "http"],
            ["x-raftlog-retry-status", "425"],
            ["x-real-ip", "127.0.0.1"],
        ]


@pytest.mark.parametrize(("path", "attempts"), [("/own/", 1), ("/outage/", 2)])
def test_a_post_is_repeated_after_raftlogs_503_but_not_after_a_views(serve, path, attempts):
    site = serve()
    assert site.post(path) == 503
    assert site.web_server.posted == [path] * attempts


def test_a_client_gets_503_if_no_web_server_listens(serve):
    site = serve()
    site.web_server.shutdown()
    site.web_server.server_close()
    assert site.post("/own/") == 503
