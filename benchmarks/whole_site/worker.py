"""An application process. Like a synchronous gunicorn worker, it runs one request at a time, but without HTTP.

It reads calls of Worker's methods from stdin, one JSON array per line, and answers each with one line.
"""

import io
import json
import logging
import math
import random
import re
import sys
import time
from collections import Counter
from contextlib import nullcontext
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import OperationalError, connection

import raftlog
from benchmarks.whole_site.store.middleware import CountingMiddleware
from benchmarks.whole_site.workloads import USERS_EACH, WITHOUT_ATOMIC_REQUESTS, next_request, session_key

MAX_ATTEMPTS: Final = 50


class Request(NamedTuple):
    """One request, with all its attempts. The times are those of the machine's monotonic clock."""

    began: float
    ended: float
    is_ok: bool
    wrote: str  # the view, or "" if the request only reads
    retries: int
    locks: int


class Worker:
    """The process with this number."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._rng = random.Random(number)
        self._application = get_wsgi_application()
        logging.getLogger("django.request").disabled = True
        self._counts: Counter[str] = Counter()
        self._reasons: Counter[str] = Counter()  # the exceptions that attempts have raised
        self._is_raftlog = hasattr(settings, "RAFTLOG")
        if self._is_raftlog:
            from raftlog.backends.sqlite3.execution import autocommit
            from raftlog.client import write_lock

            self._count_calls(write_lock.ClusterWriteLocks, "take", "locks")
            # No middleware sees the retries of single statements. On PostgreSQL those are waits for a lock instead.
            self._count_calls(autocommit, "_may_retry", "retries")

    def _count_calls(self, owner: Any, attribute: str, name: str) -> None:
        function = getattr(owner, attribute)

        def counting(*arguments: Any, **keywords: Any) -> Any:
            self._counts[name] += 1
            return function(*arguments, **keywords)

        setattr(owner, attribute, counting)

    def fill(self, users: int, warehouses: int) -> None:
        from benchmarks.whole_site.store import data

        data.fill(users, warehouses)

    def totals(self) -> dict[str, list[int]]:
        from benchmarks.whole_site.store import data

        return data.totals()

    def run(self, until: float, least: int, reconnects: bool, *workload: Any) -> tuple[list[Request], Counter[str]]:
        """Make requests until the time `until`, and at least `least` of them."""
        requests: list[Request] = []
        self._reasons.clear()
        # Django reads this for each request.
        connection.settings_dict["ATOMIC_REQUESTS"] = workload[0] not in WITHOUT_ATOMIC_REQUESTS
        max_age = 0 if reconnects else None
        if connection.settings_dict["CONN_MAX_AGE"] != max_age:
            connection.settings_dict["CONN_MAX_AGE"] = max_age
            connection.close()  # Django reads that when it connects
        while (began := time.monotonic()) < until or len(requests) < least:
            method, view, query = next_request(self._rng, self._number, *workload)
            self._counts.clear()
            CountingMiddleware.attempts = 0
            is_ok = self._request(method, view, query)
            retries = CountingMiddleware.attempts - 1 + self._counts["retries"]
            wrote = view if method == "POST" else ""
            requests.append(Request(began, time.monotonic(), is_ok, wrote, retries, self._counts["locks"]))
        return requests, self._reasons

    def _request(self, method: str, view: str, query: str) -> bool:
        user = self._number * USERS_EACH + self._rng.randint(1, USERS_EACH)
        environ = {
            "REQUEST_METHOD": method,
            "PATH_INFO": f"/{view}",
            "QUERY_STRING": query,
            "SERVER_NAME": "site",
            "SERVER_PORT": "80",
            "HTTP_COOKIE": f"sessionid={session_key(user)}",
            "wsgi.url_scheme": "http",
        }
        raised = CountingMiddleware.raised
        for attempt in range(1, MAX_ATTEMPTS + 1):
            raised.clear()
            with raftlog.max_staleness(math.inf) if self._is_raftlog and "stale" in query else nullcontext():
                response = self._application({**environ, "wsgi.input": io.BytesIO()}, lambda *_: None)
            response.close()
            self._reasons.update(re.sub(r"\d+", "N", f"{type(error).__name__}: {error}")[:110] for error in raised)
            # Galera reports a failed certification as a deadlock, and expects the application to retry.
            is_deadlock = any(isinstance(each, OperationalError) and "deadlock" in str(each).lower() for each in raised)
            if response.status_code == 200 or self._is_raftlog or not is_deadlock:
                break
            time.sleep(self._rng.random() * min(0.002 * 2**attempt, 0.05))
        return response.status_code == 200


def main() -> None:
    answers, sys.stdout = sys.stdout, sys.stderr
    worker = Worker(int(sys.argv[1]))
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(getattr(worker, name)(*arguments)), file=answers, flush=True)


if __name__ == "__main__":
    main()
