"""Keeps django-cachalot's cache correct while the test tools replace threads, databases and the clock."""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import mock

from django.apps import apps


def transaction_caches() -> Any:
    """Return the caches of this thread's open transactions, by alias.

    They go with a lent connection, because each thread would otherwise miss the other's invalidations.
    """
    module = sys.modules.get("cachalot.cache")
    return module.cachalot_caches.atomic_caches if module else {}


def invalidate(alias: str) -> None:
    """Discard the cached results of `alias`, which now refers to another database."""
    if apps.is_installed("cachalot"):
        from cachalot import api  # noqa: PLC0415

        api.invalidate(*apps.get_models(include_auto_created=True), db_alias=alias)


@contextmanager
def using_clock(time: Callable[[], float]) -> Iterator[None]:
    """Make django-cachalot read the clock `time` inside the block.

    A cached result is valid unless its table was written at a later time, so on a frozen clock it would never expire.
    """
    with ExitStack() as stack:
        if apps.is_installed("cachalot"):
            stack.enter_context(mock.patch("cachalot.monkey_patch.time", time))
            stack.enter_context(mock.patch("cachalot.utils.time", time))
        yield
