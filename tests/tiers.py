"""A pytest plugin that chooses tests by what they need. CONTRIBUTING.md describes the three tiers.

Only marks decide. A test with `@pytest.mark.long("PART")` belongs to that part of `.ci/long`, and otherwise to the
second tier if it has a mark of SECOND_TIER. All others are the first tier, and fail if they ask services.py for
anything. marks.py has marked parameters.

PYTEST_DONT_REWRITE, because conftest.py imports this module before pytest loads it.
"""

import re
from collections import Counter
from pathlib import Path

import pytest

from tests import services

SECOND_TIER = {"postgresql", "processes", "seeds", "slow", "system"}
_MARKS_WHOLE_FILE = re.compile(
    rf"^pytestmark = (.*\n    )*.*pytest\.mark\.(long|{'|'.join(SECOND_TIER)})\b", re.MULTILINE
)
# Whether this tree has the optional parts. `.ci/long core-only` deletes them, with the tests marked `parts`.
HAS_PARTS = (Path(__file__).parents[1] / "raftlog/contrib/backups").is_dir()
_FILE_NEEDS_PARTS = re.compile(r"^pytestmark = .*pytest\.mark\.parts\b", re.MULTILINE)
LONG_PARTS = (
    "benchmarks",
    "browser",
    "clusters",
    "containers",  # in no stage, because it needs cgroup v1: see README.md
    "deployment",
    "distribution",
    "endurance",
    "integration",
    "planted-bugs",
    "releases",
    "scenarios",
    "setups",
    "storages",
    "suites",
    "torture",
    "upgrade",
    "usual-project",
    "variants",
    "versions",
)


def pytest_addoption(parser):
    parser.addoption(
        "--tier",
        action="append",
        choices=("1", "2", *LONG_PARTS, "all"),
        help="1, 2, a part of .ci/long, or all; may be repeated (default: 1, but all with -m or for a named file)",
    )


def tier_of(item):
    if marker := item.get_closest_marker("long"):
        (part,) = marker.args
        if part not in LONG_PARTS:
            raise pytest.UsageError(f"{item.nodeid}: there is no part {part!r}; choose from {', '.join(LONG_PARTS)}")
        return part
    return "2" if any(marker.name in SECOND_TIER for marker in item.iter_markers()) else "1"


def chosen_tiers(config):
    names_files = all(Path(argument.partition("::")[0]).suffix == ".py" for argument in config.args)
    return config.getoption("tier") or ["all" if names_files or config.option.markexpr else "1"]


def is_left_out(path, config):
    """Whether the test module at `path` needs missing parts, or has nothing for a run of only the first tier."""
    if not HAS_PARTS and _FILE_NEEDS_PARTS.search(path.read_text()):
        return True
    if chosen_tiers(config) != ["1"] or config.getoption("lf", False):
        return False
    return bool(_MARKS_WHOLE_FILE.search(path.read_text()))


def pytest_ignore_collect(collection_path, config):
    if collection_path.match("test_*.py") and is_left_out(collection_path, config):
        return True
    return None  # other plugins decide


def pytest_collection_modifyitems(config, items):
    tiers = chosen_tiers(config)
    failed = config.cache.get("cache/lastfailed", {}) if config.getoption("lf", False) else {}
    chosen, others = [], []
    for item in items:
        is_wanted = tier_of(item) in tiers or "all" in tiers or item.nodeid in failed
        can_run = HAS_PARTS or not item.get_closest_marker("parts")
        (chosen if is_wanted and can_run else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    services.are_allowed = tier_of(item) != "1"


def pytest_terminal_summary(terminalreporter, config):
    """Say in a few lines what did not run, and what to install for it."""
    reasons = Counter(report.longrepr[2] for report in terminalreporter.stats.get("skipped", ()))
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count} skipped: {reason.removeprefix('Skipped: ').splitlines()[0]}")
    if chosen_tiers(config) == ["1"] and not config.getoption("lf", False):
        terminalreporter.line("This was the first of three tiers. For the others, see CONTRIBUTING.md.")
        if packages := services.missing_packages():
            terminalreporter.line(f"They need: apt-get install {' '.join(packages)}")
