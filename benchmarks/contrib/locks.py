"""Locks beside those of redis-py: four threads acquire and release a lock each, or all the same one."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator
from functools import partial

from benchmarks.contrib import redis_side
from benchmarks.contrib.action import Figure, rate
from raftlog.testing.processes import ProcessCluster

HERE = "benchmarks.contrib.locks"
TTL = 10.0  # seconds
_numbers = itertools.count()


def measure(cluster: ProcessCluster, seconds: float) -> Iterator[Figure]:
    for name, shared in (("acquire and release, a lock each", False), ("acquire and release, one lock for all", True)):
        run = partial(rate, cluster, seconds=seconds, threads=4, arguments={"shared": shared})
        theirs = redis_side.measured("redis-py Lock", partial(run, action=f"{HERE}:redis_lock"))
        yield Figure(f"{name}, threads: 4", "locks", run(action=f"{HERE}:our_lock"), [theirs])


# Actions of an application process


def our_lock(shared: bool) -> Callable[[], int]:
    import raftlog

    name = lock_name(shared)

    def cycle() -> int:
        with raftlog.lock(name, ttl=TTL):
            return 1

    return cycle


def redis_lock(shared: bool) -> Callable[[], int]:
    import redis

    client = redis.Redis.from_url(redis_side.URL)
    name = redis_side.PREFIX + lock_name(shared)

    def cycle() -> int:
        with client.lock(name, timeout=TTL):
            return 1

    return cycle


def lock_name(shared: bool) -> str:
    return "bench" if shared else f"bench-{threading.get_native_id()}-{next(_numbers)}"
