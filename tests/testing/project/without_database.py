from django.test import SimpleTestCase
from shop.commands import rename

from raftlog.exceptions.proposals import NodeUnavailable


class NoDatabase(SimpleTestCase):
    def test_propose(self):
        with self.assertRaisesMessage(NodeUnavailable, "A test process cannot use"):
            rename.propose(name="real")
