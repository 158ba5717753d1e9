"""What all tests share: their tiers, their order, repeatable examples, and failures that are printed at once."""

import contextlib
import gc
import importlib
import os
import tempfile
from pathlib import Path

import django
import hypothesis
import pytest

from raftlog.testing import pytest_plugin
from raftlog.utils import log_queues
from tests.seeds import FIRST_SEED
from tests.startup import STARTUP
from tests.tiers import is_left_out

pytest_plugins = ["tests.lazy_names", "tests.tiers", "tests.warning_policy"]
# A failed assertion in these support modules shows its values, as one in a test module does.
pytest.register_assert_rewrite(
    "tests.backends.postgresql.batches",
    "tests.backends.postgresql.jobs",
    "tests.backends.sqlite3.models",
    "tests.operations.divergence.databases",
    "tests.processes.orm_site",
    "tests.processes.postgresql_application",
    "tests.processes.postgresql_databases",
    "tests.processes.rejecting_site",
    "tests.raft.consensus.chaos",
    "tests.raft.log.sample_disk",
)

LONGEST = (
    "tests/contrib/backups/test_killed.py",
    "tests/browser/test_room.py",
    "tests/processes/test_disaster.py",
    "tests/processes/test_failures.py",
    "tests/processes/test_orm.py",
    "tests/processes/test_recipes.py",
    "tests/processes/test_setup_paths.py",
    "tests/simulation/test_sql.py",
    "tests/snapshots/test_pull.py",
    "tests/torture/test_runs.py",
    "tests/raft/coordinator/test_write_lock.py",
    "tests/raft/transport/test_client.py",
    "tests/testing/test_cluster.py",
)


def pytest_configure(config):
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(STARTUP)]))
    hypothesis.settings.register_profile("raftlog", derandomize=not FIRST_SEED, database=None, deadline=None)
    hypothesis.settings.load_profile("raftlog")
    # pytest finds raftlog's plugin only if this checkout is installed, with its present entry points.
    if not config.pluginmanager.hasplugin("raftlog"):
        config.pluginmanager.register(pytest_plugin, "raftlog")
    if "PYTEST_XDIST_WORKER" not in os.environ:
        config.pluginmanager.register(FailuresAtOnce(config), "failures-at-once")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """The longest files come first. The short ones then fill the time that one of the workers has left."""
    items.sort(key=lambda item: not item.nodeid.startswith(LONGEST))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session):
    """Modules and tests stay until the end, so the garbage collector need not search them again and again."""
    gc.disable()
    try:
        compile_own_share(session.config)
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def compile_own_share(config):
    """Import this worker's share of the test modules, so that the other workers find them compiled.

    In a fresh clone, every worker would otherwise rewrite the assertions of every module, all at the same time.
    """
    if not hasattr(config, "workerinput") or config.args != config.getini("testpaths"):
        return
    worker, workers = int(config.workerinput["workerid"].removeprefix("gw")), config.workerinput["workercount"]
    paths = [path for path in sorted(Path(__file__).parent.rglob("test_*.py")) if not is_left_out(path, config)]
    for path in paths[worker::workers]:
        # Collection imports the module again, and reports why that fails.
        with contextlib.suppress(Exception, pytest.skip.Exception):
            importlib.import_module(".".join(path.relative_to(config.rootpath).with_suffix("").parts))


@pytest.fixture(scope="session", autouse=True)
def django_counts_as_tested():
    """These tests are what tries a new Django, so W023 must not fail those that expect no warning."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftlog.checks.NEWEST_DJANGO", django.VERSION[:2])
        yield


@pytest.fixture(scope="session", autouse=True)
def only_declared_schedules():
    """Tests of the scheduler and the checks read the registry directly, and expect only what they have declared."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("demo_site.bank.commands.delete_old_notes.cron", None)
        yield


@pytest.fixture
def socket_directory():
    """A directory whose path is short enough for Unix sockets, which `tmp_path` is not on macOS."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        yield Path(directory)


class FailuresAtOnce:
    """Prints each failure at once, so that it is visible even if somebody ends the run."""

    def __init__(self, config):
        self._config = config

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        if report.failed:
            terminal = self._config.get_terminal_writer()
            terminal.line()
            terminal.line(f"FAILED {report.nodeid} ({report.when}, {report.duration:.1f} s)")
            terminal.line(report.longreprtext)


@pytest.fixture
def caplog(caplog):
    """Waits for the queues first, because a node in this process hands its records over to other threads."""

    class WaitingCapture(type(caplog)):
        @property
        def handler(self):
            log_queues.flush()
            return super().handler

    caplog.__class__ = WaitingCapture
    return caplog


@pytest.fixture
def other_database(tmp_path, monkeypatch):
    """The alias of a SQLite database that is not replicated. Nothing may connect to it."""
    from django.db import connections

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "local.sqlite3")}
    monkeypatch.setitem(connections.settings, "local", connections.configure_settings({"default": database})["default"])
    yield "local"
    with contextlib.suppress(AttributeError):  # the test has not used it
        del connections["local"]
