"""Measures the raftlog that Python finds, for builds.py: `python -m benchmarks.one_build SECONDS KIND:WRITERS ...`.

Prints one line of JSON for each load. It uses only the parts of raftlog that earlier builds have too.
"""

from __future__ import annotations

import itertools
import json
import multiprocessing
import os
import queue
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import django
from django.db import connection, transaction

from benchmarks.usage import cpu_seconds
from raftlog.consensus.entries import COMMAND, client_payload
from raftlog.runtime.ports import APPLIED
from raftlog.testing.processes import ProcessCluster

SETTINGS = "benchmarks.site.settings"
THREADS = 4  # of an application process
WARM_UP = 20  # writes of each thread that are not counted
TIMEOUT = 120  # seconds
VALUE = "x" * 100


def put(client: Any) -> Callable[[], object]:
    """A function that proposes one entry, which no database applies."""
    session, numbers = os.urandom(16), itertools.count(1)
    answers: queue.SimpleQueue[Any] = queue.SimpleQueue()

    def propose() -> None:
        client.propose([client_payload(COMMAND, session, next(numbers), 0, VALUE.encode())], TIMEOUT, answers.put)
        assert answers.get()[0].status == APPLIED

    return propose


def write(kind: str) -> Callable[[], object]:
    """A function that makes one transaction through the ORM."""
    from benchmarks.site.models import Item, Sale

    item, numbers = Item.objects.create(name=VALUE), itertools.count()
    kinds: dict[str, Callable[[], object]] = {
        "create": lambda: Item.objects.create(name=VALUE),
        "fresh": lambda: (connection.close(), Item.objects.create(name=VALUE)),  # type: ignore[func-returns-value]
        "related": lambda: Sale.objects.create(item=item, name=VALUE, number=next(numbers)),
        "ten": transaction.atomic(lambda: [Item.objects.create(name=VALUE) for _ in range(10)]),
        "update": lambda: Item.objects.filter(pk=item.pk).update(number=next(numbers)),
        "get": lambda: Item.objects.get(pk=item.pk),
    }
    return kinds[kind]


def application(environment: Any, kind: str, threads: int, seconds: float, start: Any, results: Any) -> None:
    """In a process of its own. Puts the number of its writes and its CPU seconds into `results`."""
    os.environ.update(environment)
    django.setup()
    client = application_client() if kind == "put" else None

    def work(_: int) -> tuple[int, float]:
        once = put(client) if client else write(kind)
        for _ in range(WARM_UP):
            once()
        start.wait(TIMEOUT)
        count, began, end = 0, time.process_time(), time.monotonic() + seconds
        while time.monotonic() < end:
            once()
            count += 1
        return count, began

    with ThreadPoolExecutor(threads) as pool:
        counts, begins = zip(*pool.map(work, range(threads)), strict=True)
    results.put((sum(counts), time.process_time() - min(begins)))


def application_client() -> Any:
    try:
        from raftlog.node.one_voter import local_proposer
    except ImportError:  # a build from before the layout changed
        from raftlog.host import local_proposer  # type: ignore[import-not-found,no-redef]
    return local_proposer()


def measure(cluster: ProcessCluster, load: str, seconds: float) -> dict[str, Any]:
    """Writes a second, and microseconds of CPU time for each write."""
    kind, writers = load.split(":")[0], int(load.split(":")[1])
    leader = cluster[cluster.wait_for_leader(TIMEOUT)]
    spawn = multiprocessing.get_context("spawn")
    start, results = spawn.Barrier(writers + 1), spawn.Queue()
    shares = [min(THREADS, writers - first) for first in range(0, writers, THREADS)]
    environment = dict(leader.environment)
    apps = [spawn.Process(target=application, args=(environment, kind, n, seconds, start, results)) for n in shares]
    for app in apps:
        app.start()
    start.wait(TIMEOUT)
    before = {node.pid: cpu_seconds(node.pid) for node in cluster if node.pid}
    count, in_apps = map(sum, zip(*[results.get(timeout=TIMEOUT) for _ in apps], strict=True))
    cluster.wait_all_applied(TIMEOUT)
    used = {pid: cpu_seconds(pid) - began for pid, began in before.items()}
    for app in apps:
        app.join()
    cpu = {"cpu": in_apps + sum(used.values()), "applications": in_apps, "leader": used.pop(leader.pid or 0)}
    cpu["followers"] = sum(used.values())
    return {"load": load, "rate": count / seconds} | {name: 1e6 * value / count for name, value in cpu.items()}


def main(seconds: float, loads: list[str]) -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = SETTINGS
    for is_put, some in itertools.groupby(loads, lambda load: load.startswith("put:")):
        options = {"STATE_MACHINE": "log" if is_put else "database", "PROPOSAL_TIMEOUT": TIMEOUT}
        with (
            tempfile.TemporaryDirectory(prefix="raftlog-build-") as folder,
            ProcessCluster(3, Path(folder), settings_module=SETTINGS, options=options) as cluster,
        ):
            cluster.start()
            if not is_put:
                cluster[cluster.wait_for_leader(TIMEOUT)].manage("migrate", "--run-syncdb", "--verbosity=0")
            for load in some:
                print(json.dumps(measure(cluster, load, seconds)), flush=True)


if __name__ == "__main__":
    main(float(sys.argv[1]), sys.argv[2:])
