"""Watches this host's web server for the readiness probe, because Kubernetes allows a container only one such probe."""

import http.client
import os
from collections.abc import Callable
from contextlib import closing
from typing import Final

from raftlog.conf import Settings
from raftlog.conf.addresses import parse_bind
from raftlog.node.readiness import NotReadyReason
from raftlog.operations.status.probe_paths import PING, site_headers
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath, SetStatus, in_background
from raftlog.utils import clock

INTERVAL: Final = 1.0  # seconds between requests
# Seconds. It is generous, because a burst of traffic makes requests queue on all hosts at once.
MAX_SILENCE: Final = 10.0
REQUEST_TIMEOUT: Final = 30.0  # seconds


class WebServerWatch(Component):
    """Sends one request at a time to WEB_SERVER. Any response counts, because the status is the application's affair.

    `requests_are_waiting` tells whether the cluster is holding up this host's requests. A migration or a long entry
    occupies the workers of every host, so a silence for that reason does not count.
    """

    def __init__(self, settings: Settings, requests_are_waiting: Callable[[], bool], on_death: OnDeath) -> None:
        super().__init__(settings.node_id, on_death)
        self._address = settings.web_server
        self._requests_are_waiting = requests_are_waiting
        # Only the thread writes these two.
        self._failure = "has not answered yet"
        self._silent_since = clock.monotonic()
        self.add_thread("web-server", self._main)

    def not_ready_reasons(self) -> list[NotReadyReason]:
        silence = clock.monotonic() - self._silent_since
        problem = self._failure or (f"has not answered for {silence:.0f} s" if silence > MAX_SILENCE else "")
        return [NotReadyReason("web_server", f"the web server at {self._address} {problem}")] if problem else []

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting for the web server")
        request = in_background("asks-web-server", self._request)
        while self.wait_for_work(INTERVAL):
            if self._requests_are_waiting():
                self._silent_since = clock.monotonic()
            if not request.done():
                continue
            if (error := request.exception()) is None:
                self._failure, self._silent_since = "", clock.monotonic()
            elif not isinstance(error, (TimeoutError, ConnectionResetError)):  # one killed worker resets a request
                self._failure = f"cannot be reached: {error}"
            request = in_background("asks-web-server", self._request)

    def _request(self) -> None:
        with closing(http.client.HTTPConnection(*parse_bind(self._address), timeout=REQUEST_TIMEOUT)) as connection:
            prefix = os.environ.get("SCRIPT_NAME", "").rstrip("/")  # gunicorn logs an error for any other path
            connection.request("GET", prefix + PING, headers=site_headers())
            connection.getresponse().read()
