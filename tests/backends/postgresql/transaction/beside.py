"""Runs ordinary transactions beside the test's thread."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from django.db import connection, connections, transaction

from tests.backends import postgresql
from tests.waiting import wait_until

_WAITERS = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


def in_thread(function, *arguments, **keywords):
    """Return a future of the function's result."""

    def run():
        try:
            return function(*arguments, **keywords)
        finally:
            connections.close_all()

    pool = ThreadPoolExecutor(1)
    future = pool.submit(run)
    pool.shutdown(wait=False)
    return future


@contextmanager
def uncommitted(before, after=lambda: None):
    """Another thread's transaction calls `before` first, and `after` at the end of the block. It must commit."""
    has_begun, may_commit = threading.Event(), threading.Event()

    @transaction.atomic
    def run():
        before()
        has_begun.set()
        assert may_commit.wait(60)
        after()

    future = in_thread(run)
    try:
        wait_until(lambda: has_begun.is_set() or future.done())
        yield
    finally:
        may_commit.set()
        future.result(60)


def wait_for_lock_wait(waiters=1):
    with postgresql.connect(connection.settings_dict) as observer:
        wait_until(lambda: observer.execute(_WAITERS).rowcount >= waiters)
