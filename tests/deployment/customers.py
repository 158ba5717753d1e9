"""Steady load through the balancer. A customer orders with a picture, and at once asks for the page and the picture."""

import ctypes
import http.client
import itertools
import json
import os
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from django.core.files.base import ContentFile
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart

CLONE_NEWNET = 0x40000000
PAUSE = 0.3  # seconds between orders
TIMEOUT = 90  # seconds; longer than the balancer's


class Failure(NamedTuple):
    """A request that failed. Its `path` is unique, so that it can be found in the balancer's log."""

    path: str
    what: str
    began_at: float


class Failed(Exception):
    pass


def enter_namespace(path: str) -> None:
    """Move the calling thread into a network namespace."""
    with open(path) as file:
        assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0


def fetch(address: str, port: int, method: str, path: str, body: bytes | None = None, **headers: str):
    """Return the response and its body. Ports 443 and 8000 speak TLS."""
    if port in (443, 8000):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(address, port, timeout=TIMEOUT, context=context)
    else:
        connection = http.client.HTTPConnection(address, port, timeout=TIMEOUT)
    try:
        connection.request(method, path, body, {"Host": "shop.example"} | headers)
        response = connection.getresponse()
        return response, response.read()
    finally:
        connection.close()


def status_of(namespace: str, address: str, port: int, path: str) -> int:
    """Return the status of a GET from inside the namespace, or 0 if the connection is refused."""
    with ThreadPoolExecutor(1, initializer=enter_namespace, initargs=(namespace,)) as inside:
        try:
            return inside.submit(fetch, address, port, "GET", path).result()[0].status
        except ConnectionError:
            return 0


class Customer(threading.Thread):
    """Other threads read the lists, which only grow."""

    def __init__(self, name: str, namespace: str) -> None:
        super().__init__(name=name, daemon=True)
        self.failures: list[Failure] = []
        self.wrong: list[str] = []  # stale pages and wrong pictures
        self.pictures: dict[str, bytes] = {}  # URL -> content
        self.pages: list[dict] = []
        self.stopping = threading.Event()
        self._namespace = namespace
        self._numbers = itertools.count()
        self._cookie = ""
        self._ids: list[int] = []  # of acknowledged orders
        self._in_doubt = 0  # orders whose request failed

    def run(self) -> None:
        enter_namespace(self._namespace)
        while not self.stopping.wait(PAUSE):
            try:
                self._order()
            except Failed:
                continue

    def _order(self) -> None:
        picture = os.urandom(20_000)
        form = encode_multipart(BOUNDARY, {"picture": ContentFile(picture, "picture.png")})
        self._in_doubt += 1
        order = json.loads(self._request("POST", f"/orders/{self.name}", form))
        self._in_doubt -= 1
        self._ids.append(order["id"])
        self.pictures[order["picture"]] = picture
        if self._request("GET", order["picture"]) != picture:
            self.wrong.append(f"{order['picture']} has other content")
        if len(self._ids) % 2:  # or, with three requests and three hosts, one host would serve every page
            self._request("GET", "/")
        page = json.loads(self._request("GET", f"/orders/{self.name}"))
        self.pages.append(page)
        possible = range(len(self._ids), len(self._ids) + self._in_doubt + 1)
        if set(self._ids) - set(page["ids"]) or len(page["ids"]) not in possible or page["in_session"] not in possible:
            self.wrong.append(f"after the orders {self._ids}, with {self._in_doubt} in doubt: {page}")

    def _request(self, method: str, path: str, body: bytes | None = None) -> bytes:
        path, began_at = f"{path}?{self.name}-{next(self._numbers)}", time.monotonic()
        headers = {"Cookie": self._cookie} | ({"Content-Type": MULTIPART_CONTENT} if body else {})
        try:
            response, content = fetch("127.0.0.1", 443, method, path, body, **headers)
            problem = "" if response.status == 200 else f"{response.status} {content[:200]!r}"
        except (OSError, http.client.HTTPException) as error:
            problem = repr(error)
        if problem:
            self.failures.append(Failure(path, f"{method}: {problem}", began_at))
            raise Failed
        self._cookie = response.getheader("Set-Cookie", self._cookie).partition(";")[0]
        return content
