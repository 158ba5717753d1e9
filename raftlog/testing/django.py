"""Test cases for Django's test runner, which provide the same objects as the raft_inline and raft_cluster fixtures.

For example:

    class BuyTest(RaftInlineTestCase):
        def test_buy(self):
            buy.propose(item_id=3)
            self.assertEqual(self.raft_inline.entries[0].command, "shop.buy")
"""

from typing import Any

from django.test import SimpleTestCase, TestCase, TransactionTestCase

from raftlog.testing.cluster.cluster import RaftCluster
from raftlog.testing.inline import Inline, Proposed, with_replicated

__all__ = ["Inline", "Proposed", "RaftCluster", "RaftClusterTestCase", "RaftInlineMixin", "RaftInlineTestCase"]


class RaftInlineMixin:
    """Applies commands immediately in a TestCase or TransactionTestCase, including in setUpTestData().

    List the mixin before Django's class in the bases. The mixin adds the replicated alias to the class's `databases`.

    Attributes:
        raft_inline: The Inline shared by the tests of the class. The object is reset before each test.
    """

    raft_inline: Inline

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if issubclass(cls, SimpleTestCase):
            cls.databases = with_replicated(cls.databases)  # type: ignore[assignment]

    @classmethod
    def setUpClass(cls) -> None:
        if not issubclass(cls, TransactionTestCase):
            raise TypeError(f"{cls.__name__} would leave its rows behind. Derive it from django.test.TestCase")
        cls.raft_inline = cls.enterClassContext(Inline())
        super().setUpClass()  # type: ignore[misc]

    def setUp(self) -> None:
        self.raft_inline.reset()
        super().setUp()  # type: ignore[misc]

    def doCleanups(self) -> Any:
        try:
            return super().doCleanups()  # type: ignore[misc]
        finally:
            self.raft_inline.reset()  # the next test's setUp() may not call super()


class RaftInlineTestCase(RaftInlineMixin, TestCase):
    """A TestCase in which commands can be proposed."""


class RaftClusterTestCase(TransactionTestCase):
    """A TransactionTestCase that can start a cluster with `self.raft_cluster(nodes=3)`.

    Each node has its own copy of the replicated database. The other aliases refer to Django's test databases.
    """

    databases = "__all__"

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.databases = with_replicated(cls.databases)  # type: ignore[assignment]

    def raft_cluster(self, nodes: int = 3, **options: Any) -> RaftCluster:
        """Start and return a cluster that is stopped when the test ends. See RaftCluster for arguments and errors."""
        cluster: RaftCluster = self.enterContext(RaftCluster(nodes, **options))
        return cluster
