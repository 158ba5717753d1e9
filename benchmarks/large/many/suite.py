"""Suites of Django's test cases. Each class writes to three tables."""

import unittest
from collections.abc import Sequence
from typing import Any

from django.test import TestCase, TransactionTestCase


def run_test_cases(models: Sequence[Any], tests_of_class: int = 5) -> None:
    _run(TestCase, models, class_count=20, tests_of_class=tests_of_class)


def run_transaction_tests(models: Sequence[Any]) -> None:
    _run(TransactionTestCase, models, class_count=6, tests_of_class=5)


def _test_class(base: Any, models: Sequence[Any]) -> type[unittest.TestCase]:
    class Test(base):  # type: ignore[misc]
        databases = "__all__"

        def test_update(self) -> None:
            for model in models:
                row = model.objects.create(text="a")
                row.text = "b"
                row.save()
                assert model.objects.get().text == "b"

    return Test


def _run(base: Any, models: Sequence[Any], class_count: int, tests_of_class: int) -> None:
    """Build and run a suite of test classes that derive from `base`. Raises RuntimeError if a test fails."""
    classes = [_test_class(base, models[number * len(models) // class_count :][:3]) for number in range(class_count)]
    suite = unittest.TestSuite(each("test_update") for each in classes for _ in range(tests_of_class))
    result = suite.run(unittest.TestResult())
    for _, traceback in result.errors + result.failures:
        raise RuntimeError(traceback)
