"""What HAProxy and nginx, with the files of `raft deploy`, let through from a client and to it."""

import json
import os
import re
import socket
import subprocess
import tempfile
import threading
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from raftlog import conf
from raftlog.contrib.deploy.files import render_files
from raftlog.contrib.deploy.plan import FORWARDING_HEADERS, Choices, plan
from raftlog.testing.processes import free_ports
from tests import services
from tests.deployment.hosts import write_nginx_main
from tests.waiting import wait_until

pytestmark = pytest.mark.long("deployment")

SHOWN = ["a.png", "a.jpg", "a.mp4", "a.txt", "a.pdf"]
DOWNLOADED = ["a.html", "a.HTM", "a.svg", "a.xhtml", "a.xml", "a.js", "a"]
urlpatterns = []


class EchoHeaders(BaseHTTPRequestHandler):
    """Takes the place of the web server."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(json.dumps([(name.lower(), value) for name, value in self.headers.items()]).encode())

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


@pytest.fixture
def serve(settings):
    """Starts both proxies, and returns a function that sends a request through them."""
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
        threading.Thread(target=web.serve_forever).start()
        stack.callback(web.shutdown)

        def get(path, **headers):
            with closing(HTTPConnection("127.0.0.1", public_port, timeout=60)) as client:
                client.request("GET", path, headers=headers)
                response = client.getresponse()
                assert response.status == 200
                return response.headers, response.read()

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
            return get

        yield serve


def test_an_upload_never_runs_as_a_page_of_the_site(serve):
    get = serve()
    for name in SHOWN + DOWNLOADED:
        headers, content = get(f"/media/{name}")
        assert (content, headers["X-Content-Type-Options"]) == (b"an upload", "nosniff")
        assert headers["Content-Security-Policy"] == (None if name == "a.pdf" else "sandbox"), name
        assert headers["Content-Disposition"] == (None if name in SHOWN else "attachment"), name


def test_an_upload_that_the_project_serves_is_in_a_sandbox_too(serve):
    get = serve(serve_media=False)
    assert get("/media/a.html")[0]["Content-Security-Policy"] == "sandbox"
    assert get("/page/")[0]["Content-Security-Policy"] is None


def test_a_client_cannot_forge_a_forwarding_header(serve):
    names = [*FORWARDING_HEADERS, "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP", "X-Forwarded-Anything"]
    forged = dict.fromkeys([*names, "X-Original-Forwarded-For", "X_Forwarded_For", "SCRIPT_NAME"], "forged")
    get = serve(serve_media=False)
    for path in ("/page/", "/media/a.html"):
        received = json.loads(get(path, Host="shop.example", **forged)[1])
        assert sorted(received) == [
            ["accept-encoding", "identity"],
            ["connection", "close"],
            ["host", "shop.example"],
            ["x-forwarded-for", "127.0.0.1"],
            ["x-forwarded-proto", "http"],
            ["x-real-ip", "127.0.0.1"],
        ]
