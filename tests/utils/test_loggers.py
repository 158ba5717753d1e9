"""A project's LOGGING does not silence raftlog by accident, and can still do so on purpose."""

import subprocess
import sys

import pytest

PROGRAM = """
import logging, django
from django.conf import settings
from django.core.wsgi import get_wsgi_application

logger = logging.getLogger("raftlog.divergence")
settings.configure(SECRET_KEY="tests only", INSTALLED_APPS=["raftlog"], LOGGING=%r)
django.setup()
later = logging.getLogger("raftlog.waits")
get_wsgi_application()  # applies LOGGING again
from raftlog.utils import loggers
loggers.ensure_output()
logger.critical("has diverged")
later.warning("has waited")
"""
CONSOLE = {"class": "logging.StreamHandler"}
NULL = {"class": "logging.NullHandler"}
ROOT = {"root": {"handlers": ["only"]}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "loggers", "is_logged"),
    [
        (CONSOLE, ROOT, True),
        (CONSOLE | {"filters": ["debug"]}, ROOT, True),
        (NULL, {"loggers": {"raftlog": {"handlers": ["only"]}}}, False),
    ],
    ids=["existing loggers are disabled", "no handler would record it", "silenced on purpose"],
)
def test_each_record_is_written_once_unless_the_project_discards_it(handler, loggers, is_logged):
    filters = {"debug": {"()": "django.utils.log.RequireDebugTrue"}}
    config = {"version": 1, "filters": filters, "handlers": {"only": handler}, **loggers}
    result = subprocess.run([sys.executable, "-c", PROGRAM % config], capture_output=True, text=True, check=True)
    assert result.stderr == ("has diverged\nhas waited\n" if is_logged else "")
