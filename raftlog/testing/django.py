"""Test cases for Django's own test runner, with the same objects as the fixtures raft_inline and raft_cluster.

class BuyTest(RaftInlineTestCase):
    def test_buy(self):
        buy.propose(item_id=3)
        self.assertEqual(self.raft_inline.entries[0].command, "shop.buy")

It runs on the test's thread.
"""

from __future__ import annotations

from typing import Any

from django.test import SimpleTestCase, TestCase

from raftlog.state_machine.commands.registry import CommandFunction
from raftlog.testing.cluster.cluster import Cluster
from raftlog.testing.determinism.fixture import Determinism
from raftlog.testing.inline import Inline


class RaftInlineMixin:
    """Lets commands apply at once in a TestCase or TransactionTestCase, and in its setUpTestData().

    List it before Django's class. `raft_inline` is the Inline of the class.
    """

    raft_inline: Inline

    @classmethod
    def setUpClass(cls) -> None:
        cls.raft_inline = cls.enterClassContext(Inline())  # type: ignore[attr-defined]
        super().setUpClass()  # type: ignore[misc]

    def setUp(self) -> None:
        self.raft_inline.reset()
        super().setUp()  # type: ignore[misc]

    def assertDeterministic(self, command: CommandFunction, /, **arguments: Any) -> None:
        """Check that the command does the same on every node. See Determinism.check()."""
        Determinism().check(command, **arguments)


class RaftInlineTestCase(RaftInlineMixin, TestCase):
    """A TestCase in which commands can be proposed."""


class RaftClusterTestCase(SimpleTestCase):
    """A test that starts a cluster with `self.raft_cluster(nodes=3)`. The cluster ends with the test.

    The cluster has databases of its own. The test does not change Django's test database.
    """

    databases = "__all__"

    def raft_cluster(self, nodes: int = 3, **options: Any) -> Cluster:
        """Start a cluster. The options are those of raftlog.testing.cluster.cluster.Cluster."""
        cluster: Cluster = self.enterContext(Cluster(nodes, **options))
        return cluster
