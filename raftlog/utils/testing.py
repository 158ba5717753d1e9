"""Tells whether this process is running a project's tests, without importing Django's test tools."""

from __future__ import annotations

import sys


def is_testing() -> bool:
    """Return True between Django's setup_test_environment() and its teardown."""
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")
