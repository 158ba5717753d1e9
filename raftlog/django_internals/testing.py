"""Django's test environment. Importing this module does not import Django's test tools."""

import functools
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
lazy from unittest import mock

lazy from django.test import TransactionTestCase, utils

from raftlog.utils.upstream import require


def is_testing() -> bool:
    """Return True between Django's setup_test_environment() and its teardown."""
    return "django.test.utils" in sys.modules and hasattr(_test_state(), "saved_data")


@functools.cache
def _test_state() -> Any:
    require(utils, "_TestState", "saved_data")
    return utils._TestState


@contextmanager
def calling_after_each_test(function: Callable[[], None]) -> Iterator[None]:
    """Call the function before the databases are flushed or rolled back.

    Django sends no signal at the end of a test, but its runner and pytest-django both call _post_teardown().
    """
    require(TransactionTestCase, "_post_teardown")
    post_teardown = TransactionTestCase._post_teardown  # type: ignore[attr-defined]

    def call_and_tear_down(test: Any) -> None:
        function()
        post_teardown(test)

    with mock.patch.object(TransactionTestCase, "_post_teardown", call_and_tear_down):
        yield
