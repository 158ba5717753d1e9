"""Measures the raftlog that Python finds, for builds.py: `python -m benchmarks.one_build TURNS KIND:WRITERS ...`.

Before each turn it prints an empty line, and waits for one. After the turn it prints a line of JSON.
It uses only the parts of raftlog that earlier builds have too.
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

from benchmarks.usage import cpu_seconds, of_process
from raftlog.consensus.entries import COMMAND, client_payload
from raftlog.runtime.ports import APPLIED
from raftlog.testing.processes import ProcessCluster

SETTINGS = "benchmarks.site.settings"
THREADS = 4  # of an application process
WARM_UP = 20  # writes of each thread that are not counted
TURN = 0.7  # seconds: short, so that the machine is as fast for one build as for the other
TIMEOUT = 600  # seconds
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


def application(environment: Any, kind: str, threads: int, turns: int, start: Any, counts: Any) -> None:
    """In a process of its own. Each thread puts its number of writes into `counts`: when it is warm, and each turn."""
    os.environ.update(environment)
    django.setup()
    client = application_client() if kind == "put" else None

    def work(_: int) -> None:
        once = put(client) if client else write(kind)
        counts.put(len([once() for _ in range(WARM_UP)]))
        for _ in range(turns):
            start.wait(TIMEOUT)
            count, end = 0, time.monotonic() + TURN
            while time.monotonic() < end:
                once()
                count += 1
            counts.put(count)
        start.wait(TIMEOUT)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, range(threads)))


def application_client() -> Any:
    try:
        from raftlog.node.local_proposer import local_proposer
    except ImportError:  # an earlier build
        from raftlog.node.one_voter import local_proposer  # type: ignore[attr-defined,no-redef]
    return local_proposer()


def measure(cluster: ProcessCluster, load: str, turns: int) -> None:
    """Print for each turn: writes a second, microseconds of CPU time for each write, and the largest node's MiB."""
    kind, writers = load.split(":")[0], int(load.split(":")[1])
    leader = cluster[cluster.wait_for_leader(TIMEOUT)]
    spawn = multiprocessing.get_context("spawn")
    start, counts = spawn.Barrier(writers + 1), spawn.Queue()
    shares = [min(THREADS, writers - first) for first in range(0, writers, THREADS)]
    apps = [spawn.Process(target=application, args=(leader.environment, kind, n, turns, start, counts)) for n in shares]
    for app in apps:
        app.daemon = True  # else this process waits for it, after the other build has failed
        app.start()
    followers = [node for node in cluster if node is not leader]
    groups: dict[str, list[Any]] = {"applications": apps, "leader": [leader], "followers": followers}

    def used() -> dict[str, float]:
        return {name: sum(cpu_seconds(each.pid) for each in group) for name, group in groups.items()}

    for _ in range(writers):
        counts.get(timeout=TIMEOUT)
    for _ in range(turns):
        input("\n")
        before, began = used(), time.monotonic()
        start.wait(TIMEOUT)
        count = sum(counts.get(timeout=TIMEOUT) for _ in range(writers))
        rate = count / (time.monotonic() - began)
        time.sleep(0.05)  # the followers apply the last entries
        cpu = {name: 1e6 * (after - before[name]) / count for name, after in used().items()}
        memory = max(of_process(node.pid)["resident memory"] for node in cluster)
        print(json.dumps({"rate": rate, "cpu": sum(cpu.values()), **cpu, "memory": memory}), flush=True)
    input()  # until the other build has had its last turn
    start.wait(TIMEOUT)
    for app in apps:
        app.join()


def main(turns: int, loads: list[str]) -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = SETTINGS
    for is_put, some in itertools.groupby(loads, lambda load: load.startswith("put:")):
        options = {"STATE_MACHINE": "log" if is_put else "database", "PROPOSAL_TIMEOUT": TIMEOUT}
        with (
            tempfile.TemporaryDirectory(prefix="raftlog-build-") as directory,
            ProcessCluster(3, Path(directory), settings_module=SETTINGS, options=options) as cluster,
        ):
            cluster.start()
            if not is_put:
                cluster[cluster.wait_for_leader(TIMEOUT)].manage("migrate", "--run-syncdb", "--verbosity=0")
            for load in some:
                measure(cluster, load, turns)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
