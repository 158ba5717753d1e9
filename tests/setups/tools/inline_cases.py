from django.test import TestCase, TransactionTestCase

from raftlog.contrib.locks import singleton
from raftlog.testing.django import RaftInlineTestCase
from tests.setups.tools import steps


class InlineTest(RaftInlineTestCase):
    def test_once(self):
        steps.use_inline(self.raft_inline)

    test_again = test_once


class ClassElectionTest(RaftInlineTestCase):
    @classmethod
    def setUpTestData(cls):
        singleton.election().campaign()

    def test_once(self):
        assert singleton.election().is_won

    test_again = test_once


class CommittedTest(TransactionTestCase):
    databases = "__all__"

    def test_once(self):
        steps.use_databases()

    test_again = test_once


class RolledBackTest(CommittedTest, TestCase):
    pass
