"""The system checks of a project with several databases (parts.py)."""

from collections.abc import Iterator

from django.core.checks import CheckMessage

from raftlog.checks import error
from raftlog.conf import Settings
from raftlog.contrib.beside_default.checks.relations import find_crossing
from raftlog.contrib.beside_default.checks.routing import check_decimals, check_routers


def find_problems(settings: Settings) -> Iterator[CheckMessage]:
    yield from (error(*found) for found in find_crossing(settings.database))
    yield from check_routers(settings)
    yield from check_decimals(settings)
