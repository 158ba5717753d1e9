"""The admin's page of the log, with many entries.

A filter that matches nothing is the worst case: the page then reads 5,000 entries.
"""

from __future__ import annotations

import http.cookiejar
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from benchmarks.cases import Row, Run, case
from raftlog.testing.processes import ProcessCluster

FILL = """
from concurrent.futures import ThreadPoolExecutor
from django.contrib.auth.models import User
from demo_site.bank.commands import open_account, transfer
User.objects.create_superuser("admin", "admin@example.com", "admin")
for name in ("x", "y"):
    open_account.propose(name=name, balance=10**9)
with ThreadPoolExecutor(64) as pool:
    list(pool.map(lambda n: transfer.propose(source="x", target="y", amount=1, reference=str(n)), range({entries})))
"""
ROUNDS = 15


class Browser:
    def __init__(self, address: str) -> None:
        self.address = address
        self._cookies = http.cookiejar.CookieJar()
        self._opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(self._cookies))

    def log_in(self) -> None:
        page = self.get("/admin/login/")
        token = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', page)
        fields = {"username": "admin", "password": "admin", "csrfmiddlewaretoken": token[1] if token else ""}
        request = urllib.request.Request(
            f"{self.address}/admin/login/?next=/admin/",
            urllib.parse.urlencode(fields).encode(),
            {"Referer": self.address},
        )
        self._opener.open(request, timeout=30).close()

    def get(self, path: str) -> str:
        with self._opener.open(f"{self.address}{path}", timeout=60) as answer:
            return answer.read().decode()


@case(
    "log page",
    "the admin's log page with 100,000 entries: the newest, some from the middle, and a filter with no match",
    seconds=60,
    quick_seconds=20,
    by_default=False,
)
def log_page(run: Run) -> Iterator[Row]:
    entries = 10_000 if run.quick else 100_000
    for name, seconds in measure(run.directory, entries).items():
        milliseconds = [round(1000 * one, 1) for one in seconds]
        yield Row("log page", name, "raftlog", {"entries": entries}, "ms", milliseconds)


def measure(directory: Path, entries: int) -> dict[str, list[float]]:
    """Page -> seconds of each request."""
    with ProcessCluster(1, directory, settings_module="demo_site.settings") as cluster:
        cluster.start()
        cluster.wait_for_leader(30)
        cluster.migrate()
        node = next(iter(cluster))
        node.manage("shell", "-v", "0", "-c", FILL.format(entries=entries), timeout=1200)
        cluster.wait_all_applied(600)
        browser = Browser(node.http_address)
        browser.log_in()
        log = "/admin/raftlog/cluster/log/"
        pages = {"newest": log, "middle": f"{log}?before={entries // 2}", "no match": f"{log}?text=nowhere"}
        found: dict[str, list[float]] = {name: [] for name in pages}
        for name, path in pages.items():
            for _ in range(ROUNDS):
                began = time.perf_counter()
                browser.get(path)
                found[name].append(time.perf_counter() - began)
        return found
