"""One run of a suite with pytest, as `python -m tests.third_party_suites` starts it.

Pytest loads this with `-p suite_child.pytest_plugin`. It writes the outcomes into the file that SUITE_RESULT names.
"""

import functools

import pytest
from django.conf import LazySettings

from suite_child import committing, environment, outcomes

committing.prepare()
_configure = LazySettings.configure


@functools.wraps(_configure)
def configure(self, *args, **options):
    """Put the run's databases into the settings of a suite whose conftest makes them."""
    aliases = options.get("DATABASES", {"default": {}})
    _configure(self, *args, **{**options, "DATABASES": environment.databases(*aliases), "RAFTLOG": environment.RAFTLOG})


LazySettings.configure = configure


@pytest.fixture(scope="session", autouse=True)
def threads_may_use_the_database(django_db_blocker):
    """The nodes apply entries between the tests, too. pytest-django would forbid their threads the database."""
    with django_db_blocker.unblock():
        yield


def pytest_runtest_logreport(report):
    if report.failed:
        outcomes.OUTCOMES[report.nodeid] = f"failed: {report.longreprtext[-outcomes.LONGEST :]}"
    elif report.skipped:
        outcomes.OUTCOMES.setdefault(report.nodeid, "skipped")
    elif report.when == "call":
        outcomes.OUTCOMES.setdefault(report.nodeid, "passed")


def pytest_sessionfinish():
    outcomes.write_report(committing.COPIES.values())
