"""The pytest plugin that provides the raft_inline and raft_cluster fixtures (docs/howto/testing.md).

pytest loads the plugin automatically. Django is imported only inside the fixtures, so that other projects in the same
environment can run their tests without Django.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftlog.testing.cluster.cluster import RaftCluster
    from raftlog.testing.inline import Inline

_DJANGO_DB_PARAMETERS = ("transaction", "reset_sequences", "databases", "serialized_rollback", "available_apps")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "raft_cluster(nodes=3, **options): defaults for the raft_cluster fixture")
    has_django = config.pluginmanager.hasplugin("django")
    config.pluginmanager.register(PytestDjango() if has_django else NoPytestDjango(), "raftlog-database")


class PytestDjango:
    """With pytest-django, the test databases come from that package's marker `django_db`."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Mark the users of the fixtures, because pytest-django creates only the test databases that a marker names."""
        from django.apps import apps

        users = [item for item in items if "raft_test_database" in getattr(item, "fixturenames", ())]
        if not users or not apps.ready:
            return
        from raftlog.testing.inline import with_replicated

        for item in users:
            marker = item.get_closest_marker("django_db") or pytest.mark.django_db.mark
            options = dict(zip(_DJANGO_DB_PARAMETERS, marker.args, strict=False)) | dict(marker.kwargs)
            if "raft_cluster" in getattr(item, "fixturenames", ()):
                options["transaction"] = True  # the nodes' threads have their own connections
                options["databases"] = options.get("databases") or "__all__"
            options["databases"] = with_replicated(options.get("databases"))
            item.add_marker(pytest.mark.django_db(**options), append=False)

    @pytest.fixture
    def raft_test_database(self, request: pytest.FixtureRequest, raft_database_setup: None) -> None:
        """Require pytest-django's test databases, for raft_inline and raft_cluster."""
        if request.node.get_closest_marker("django_db") is None:
            pytest.fail("getfixturevalue() is too late to create test databases: give this test the django_db marker")


class NoPytestDjango:
    """Without pytest-django, the project sets up Django and its databases."""

    @pytest.fixture
    def raft_test_database(self) -> Iterator[None]:
        """Refuse real databases for raft_inline and raft_cluster, and stop background work after the test."""
        from raftlog.testing.isolation import stop_background_work

        _refuse_real_databases()
        yield
        stop_background_work()


@pytest.fixture(scope="session")
def raft_database_setup(django_db_setup: None) -> None:
    """Refuse to run the tests against real databases.

    A project may override django_db_setup. The wide scope puts this check before the fixture that flushes.
    """
    _refuse_real_databases()


def _refuse_real_databases() -> None:
    from raftlog.conf import current_settings
    from raftlog.testing.isolation import refuse_real_databases

    refuse_real_databases(current_settings().database)


@pytest.fixture(scope="session")
def raft_needs_app() -> None:
    """Fail with a hint if raftlog's fixtures cannot work."""
    from django.apps import apps

    if not apps.ready:
        pytest.fail("raftlog's fixtures need Django's settings: install pytest-django, set DJANGO_SETTINGS_MODULE")
    if not apps.is_installed("raftlog"):
        pytest.fail("raftlog's fixtures need 'raftlog' in INSTALLED_APPS")


@pytest.fixture
def raft_inline(raft_needs_app: None, raft_test_database: None) -> Iterator[Inline]:
    """Apply commands immediately on the test's connection, and roll them back with the test. Yields an Inline."""
    from raftlog.testing.inline import Inline

    with Inline() as inline:
        yield inline


@pytest.fixture
def raft_cluster(
    request: pytest.FixtureRequest, raft_needs_app: None, raft_test_database: None
) -> Iterator[Callable[..., RaftCluster]]:
    """Yield a function that starts and returns an in-process RaftCluster, which is stopped when the test ends.

    The function takes the same arguments as RaftCluster. A marker such as `raft_cluster(nodes=5)` sets their defaults.
    """
    from raftlog.testing.cluster.cluster import RaftCluster

    marker = request.node.get_closest_marker("raft_cluster")
    defaults: dict[str, Any] = dict(marker.kwargs) if marker else {}
    if marker and marker.args:
        defaults["nodes"] = marker.args[0]
    with ExitStack() as stack:

        def start(nodes: int | None = None, **options: Any) -> RaftCluster:
            arguments: dict[str, Any] = {**defaults, **options} | ({"nodes": nodes} if nodes is not None else {})
            return stack.enter_context(RaftCluster(**arguments))

        yield start
