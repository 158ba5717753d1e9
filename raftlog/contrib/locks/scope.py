"""In a project's tests, a lease ends when Django rolls back or flushes its claim."""

from typing import ClassVar

from django.db import connections

from raftlog.django_internals.transactions import blocks_of_test_case


class LeaseScope:
    """The test, or the TestCase class, that is running. Create it in the thread that has the test's connection."""

    running_test: ClassVar[int] = 0  # its number, or 0 in a process that runs no tests

    def __init__(self, alias: str) -> None:
        self._test_number = self.running_test
        self._connection = connections[alias]
        blocks = blocks_of_test_case(self._connection)
        self._block = blocks[-1] if blocks else None

    @property
    def is_uncommitted(self) -> bool:
        """Whether the claim is in a TestCase's transaction, where the renewer's connection cannot see it."""
        return self._block is not None

    @property
    def has_ended(self) -> bool:
        if self.is_uncommitted:
            return self._block not in blocks_of_test_case(self._connection)
        return self._test_number != self.running_test
