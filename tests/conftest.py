"""What all tests share: their tiers, their order, repeatable examples, and failures that are printed at once."""

import gc
import os

import hypothesis
import pytest

from raftlog.testing import pytest_plugin
from tests.seeds import FIRST_SEED
from tests.startup import STARTUP

pytest_plugins = ["tests.tiers"]

LONGEST = (
    "tests/operations/backup/test_killed.py",
    "tests/browser/test_room.py",
    "tests/processes/test_disaster.py",
    "tests/processes/test_failures.py",
    "tests/processes/test_files.py",
    "tests/processes/test_orm.py",
    "tests/processes/test_recipes.py",
    "tests/processes/test_setup_paths.py",
    "tests/simulation/test_sql.py",
    "tests/snapshots/test_pull.py",
    "tests/torture/test_runs.py",
    "tests/raft/transport/",
)


def pytest_configure(config):
    # Hundreds of processes are started: each would compile all modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(STARTUP)]))
    os.environ["RAFTLOG_PROGRAM"] = "manage.py"  # tests follow messages word for word, and run `python -m django`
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
def pytest_collection():
    """Modules and tests stay until the end, so the garbage collector need not search them again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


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
