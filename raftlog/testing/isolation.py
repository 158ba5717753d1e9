"""Keeps the test tools away from real databases, and one test's background threads away from the next test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.test import TransactionTestCase

from raftlog.apply.port import BackendPort
from raftlog.backends.creation import is_test_database
from raftlog.feed.follow import stop_following


def refuse_real_databases(alias: str) -> None:
    """Raise ImproperlyConfigured if the settings replicate `alias`, and Django has not set up its test database."""
    config: Any = apps.get_app_config("raftlog")
    connection = connections[alias]
    is_from_settings = connection.settings_dict is config.project_databases.get(alias)
    if is_from_settings and isinstance(connection, BackendPort) and not is_test_database(alias):
        raise ImproperlyConfigured(
            f"DATABASES[{alias!r}] has no test database, so this test could change real data. Use RaftInlineTestCase "
            "or RaftClusterTestCase, or name the fixture among the test's arguments. If you set up the databases "
            "yourself, call django.test.utils.setup_databases()"
        )


def stop_background_work() -> None:
    """End this process's leases, and the threads that would continue to use a database that is about to be emptied."""
    stop_following()
    if apps.is_installed("raftlog.contrib.locks"):
        from raftlog.contrib.locks.api import abandon_all

        abandon_all()


@contextmanager
def stopping_after_each_test() -> Iterator[None]:
    """Django sends no signal at the end of a test, but its runner and pytest-django both call _post_teardown()."""
    post_teardown = TransactionTestCase._post_teardown  # type: ignore[attr-defined]

    def stop_and_tear_down(test: Any) -> None:
        stop_background_work()
        post_teardown(test)

    stop_background_work()  # a thread that was started at import is connected to the real database
    with mock.patch.object(TransactionTestCase, "_post_teardown", stop_and_tear_down):
        yield
