"""Keeps the test tools away from real databases, and one test's background threads away from the next test."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, Protocol

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from raftlog.apply.port import BackendPort
from raftlog.backends.creation import is_test_database
from raftlog.django_internals.testing import calling_after_each_test
from raftlog.parts import ExtensionPoint


class TestingModule(Protocol):
    def stop_background_work(self) -> None: ...


PART_TESTING: Final = ExtensionPoint[TestingModule]("testing")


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
    for module in PART_TESTING.modules():
        module.stop_background_work()


@contextmanager
def stopping_after_each_test() -> Iterator[None]:
    stop_background_work()  # a thread that was started at import is connected to the real database
    with calling_after_each_test(stop_background_work):
        yield
