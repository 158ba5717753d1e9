"""The pytest plugin with the fixtures raft_inline, raft_cluster and raft_determinism. See docs/howto/testing.md.

pytest finds it by itself. It imports Django only inside the fixtures, so other projects in the same environment can
run their tests without Django.

It runs on the test's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftlog.testing.cluster.cluster import Cluster
    from raftlog.testing.determinism.fixture import Determinism
    from raftlog.testing.inline import Inline


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("raftlog").addoption(
        "--raft-record",
        metavar="FOLDER",
        help="save the commands of tests with raft_inline, for `manage.py raft determinism --cases FOLDER`",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "raft_cluster(nodes=3, **options): defaults of the fixture raft_cluster")
    has_django = config.pluginmanager.hasplugin("django")
    config.pluginmanager.register(PytestDjango() if has_django else NoPytestDjango(), "raftlog-database")


class PytestDjango:
    """With pytest-django, the test database comes from its fixture `db`."""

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
def raft_inline(request: pytest.FixtureRequest, raft_needs_app: None, raft_test_database: None) -> Iterator[Inline]:
    """Commands apply at once, on the test's connection, and are rolled back with the test."""
    from raftlog.testing.inline import Inline

    with Inline() as inline:
        # The option is missing if the plugin was loaded late.
        if folder := request.config.getoption("--raft-record", None):
            from raftlog.testing.determinism.cases import record

            record(inline, Path(folder))
        yield inline


@pytest.fixture
def raft_determinism(raft_needs_app: None, raft_test_database: None) -> Determinism:
    """`raft_determinism.check(buy, item_id=3)` checks that the command does the same on every node."""
    from raftlog.testing.determinism.fixture import Determinism

    return Determinism()


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest, raft_needs_app: None) -> Iterator[Callable[..., Cluster]]:
    """A function that starts a cluster of nodes in this process. The cluster ends with the test.

    Its arguments are those of raftlog.testing.cluster.cluster.Cluster. The marker raft_cluster(nodes=5) sets defaults.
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
