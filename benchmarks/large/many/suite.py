"""A hundred tests in twenty classes of Django's TestCase. Each class writes to three tables."""

import unittest
from collections.abc import Sequence
from typing import Any, Final

from django.test import TestCase

CLASSES: Final = 20
TESTS_OF_CLASS: Final = 5


def _test_class(models: Sequence[Any]) -> type[TestCase]:
    class Test(TestCase):
        def test_update(self) -> None:
            for model in models:
                row = model.objects.create(text="a")
                row.text = "b"
                row.save()
                assert model.objects.get().text == "b"

    return Test


def run_tests(models: Sequence[Any]) -> None:
    """Raises RuntimeError if a test fails."""
    classes = [_test_class(models[number * len(models) // CLASSES :][:3]) for number in range(CLASSES)]
    suite = unittest.TestSuite(each("test_update") for each in classes for _ in range(TESTS_OF_CLASS))
    result = suite.run(unittest.TestResult())
    for _, traceback in result.errors + result.failures:
        raise RuntimeError(traceback)
