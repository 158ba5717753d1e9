"""The pytest plugin that provides the raft_inline and raft_cluster fixtures (docs/howto/testing.md).

pytest loads the plugin automatically. Django is imported only inside the fixtures, so that other projects in the same
environment can run their tests without Django.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftlog.testing.cluster.cluster import Cluster
    from raftlog.testing.inline import Inline

_DJANGO_DB_PARAMETERS = ("transaction", "reset_sequences", "databases", "serialized_rollback", "available_apps")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "raft_cluster(nodes=3, **options): defaults for the raft_cluster fixture")
    has_django = config.pluginmanager.hasplugin("django")
    config.pluginmanager.register(PytestDjango() if has_django else NoPytestDjango(), "raftlog-database")


class PytestDjango:
    """With pytest-django, the test database comes from that package's fixture `db`."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Give the users of raft_inline the replicated database. Without a marker, they would only get `default`."""
        from django.apps import apps

        users = [item for item in items if "raft_inline" in getattr(item, "fixturenames", ())]
        if not users or not apps.ready:
            return
        from raftlog.testing.inline import with_replicated

        for item in users:
            marker = item.get_closest_marker("django_db") or pytest.mark.django_db.mark
            options = dict(zip(_DJANGO_DB_PARAMETERS, marker.args, strict=False)) | dict(marker.kwargs)
            options["databases"] = with_replicated(options.get("databases"))
            item.add_marker(pytest.mark.django_db(**options), append=False)

    @pytest.fixture
    def raft_test_database(self, db: None) -> None:
        """The database of raft_inline."""


class NoPytestDjango:
    """Without pytest-django, the project sets up Django and its databases."""

    @pytest.fixture
    def raft_test_database(self) -> None:
        """The database of raft_inline."""


@pytest.fixture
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
def raft_cluster(request: pytest.FixtureRequest, raft_needs_app: None) -> Iterator[Callable[..., Cluster]]:
    """Yield a function that starts and returns an in-process Cluster, which is stopped when the test ends.

    The function takes the same arguments as Cluster. A marker such as `raft_cluster(nodes=5)` sets their defaults.
    """
    from raftlog.testing.cluster.cluster import Cluster

    marker = request.node.get_closest_marker("raft_cluster")
    defaults: dict[str, Any] = dict(marker.kwargs) if marker else {}
    if marker and marker.args:
        defaults["nodes"] = marker.args[0]
    with ExitStack() as stack:
        if request.config.pluginmanager.hasplugin("django"):
            stack.enter_context(request.getfixturevalue("django_db_blocker").unblock())

        def start(nodes: int | None = None, **options: Any) -> Cluster:
            arguments: dict[str, Any] = {**defaults, **options} | ({"nodes": nodes} if nodes is not None else {})
            return stack.enter_context(Cluster(**arguments))

        yield start
