"""Redis, for the products that the contrib apps are compared with. They use their own database and key prefix."""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Callable
from typing import Any

from benchmarks.contrib.action import Other

URL = os.environ.get("RAFTLOG_BENCH_REDIS", "redis://127.0.0.1:6379/9")
PREFIX = "raftlog-bench:"


def problem(needs: str = "redis") -> str:
    """The reason why Redis cannot be measured with the client library `needs`. "" if it can."""
    for name in ("redis", needs):
        if importlib.util.find_spec(name) is None:
            return f"{name} is not installed"
    import redis

    try:
        with redis.Redis.from_url(URL, socket_connect_timeout=1) as client:
            client.ping()
    except redis.RedisError as error:
        return f"{URL} is not responding ({error})"
    return ""


def connect() -> Any:
    """A client of redis-py, for one thread."""
    import redis

    return redis.Redis.from_url(URL)


def clean_up() -> None:
    """Delete all keys with our prefix."""
    with connect() as client:
        for key in client.scan_iter(match=f"{PREFIX}*", count=1000):
            client.delete(key)


def measured(name: str, measure: Callable[[], float], needs: str = "redis") -> Other:
    """Measure another product on Redis, if it is there, and remove its keys afterwards."""
    if why := problem(needs):
        return Other(name, None, why)
    try:
        return Other(name, measure())
    finally:
        clean_up()
