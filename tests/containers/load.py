"""Steady load without retries. Each order has a customer of its own, and is read back at once through any host."""

import contextlib
import http.client
import json
import secrets
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from django.core.files.base import ContentFile
from django.test.client import BOUNDARY, MULTIPART_CONTENT, encode_multipart

from tests.deployment.customers import Failed, enter_namespace, fetch
from tests.waiting import wait_until

THREADS = 3
PAUSE = 0.5  # seconds between the orders of a thread


class Load:
    """Other threads read the lists, which only grow."""

    def __init__(self, address: str) -> None:
        self.acknowledged: list[str] = []  # customers
        self.failures: list[str] = []
        self.pages: list[dict] = []
        self._address = address
        self._stopping = threading.Event()

    @contextlib.contextmanager
    def running(self, namespace: str) -> Iterator[None]:
        with ThreadPoolExecutor(THREADS, initializer=enter_namespace, initargs=(namespace,)) as pool:
            threads = [pool.submit(self._main) for _ in range(THREADS)]
            try:
                yield
            finally:
                self._stopping.set()
                for thread in threads:
                    thread.result()
                print(f"{len(self.acknowledged)} orders were acknowledged, and {len(self.failures)} requests failed")

    def wait_for_pages_from(self, hosts: list[str]) -> list[dict]:
        """Wait until each host has served another page, and return the new pages."""
        seen = len(self.pages)
        wait_until(lambda: {page["host"] for page in self.pages[seen:]} >= set(hosts), f"pages from {hosts}")
        return self.pages[seen:]

    def _main(self) -> None:
        while not self._stopping.wait(PAUSE):
            with contextlib.suppress(Failed):
                self._order(secrets.token_hex(10))

    def _order(self, customer: str) -> None:
        form = encode_multipart(BOUNDARY, {"picture": ContentFile(customer.encode(), f"{customer}.png")})
        order = self._request("POST", customer, form)
        self.acknowledged.append(customer)
        page = self._request("GET", customer)
        assert page["ids"] == [order["id"]], f"after {order}: {page}"
        self.pages.append(page)

    def _request(self, method: str, customer: str, form: bytes | None = None) -> dict:
        headers = {"Content-Type": MULTIPART_CONTENT} if form else {}
        try:
            response, content = fetch(self._address, 80, method, f"/orders/{customer}", form, **headers)
            if response.status == 200:
                return json.loads(content)
            problem = f"{response.status} {content[:200]!r}"
        except (OSError, http.client.HTTPException) as error:
            problem = repr(error)
        self.failures.append(f"{time.strftime('%X')} {method} {customer}: {problem}")
        raise Failed
