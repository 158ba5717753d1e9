import urllib.request

from django.db import transaction
from django.test import LiveServerTestCase, TestCase, TransactionTestCase

from raftlog.conf import load_settings
from raftlog.contrib.locks import lock, singleton
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.ask import fetch_status
from shop.commands import rename
from shop.models import Item


def names():
    return sorted(Item.objects.values_list("name", flat=True))


class RolledBack(TestCase):
    def test_write(self):
        Item.objects.all().delete()
        Item.objects.create(name="tea")
        with lock("till", ttl=30):
            self.assertEqual(rename.propose(name="coffee"), 1)
        self.assertEqual(names(), ["coffee"])

    def test_no_node_answers(self):
        with self.assertRaises(NodeUnavailable):
            fetch_status(load_settings())


class Committed(TransactionTestCase):
    serialized_rollback = True

    def test_commit(self):
        with transaction.atomic():
            Item.objects.create(name="tea")
            transaction.on_commit(lambda: Item.objects.create(name="hook"))
        self.assertEqual(names(), ["hook", "seed", "tea"])

    def test_lead_until_the_process_exits(self):
        self.assertEqual(names(), ["seed"])
        self.assertTrue(singleton.election().campaign())


class Live(LiveServerTestCase):
    serialized_rollback = True

    def test_request(self):
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.assertEqual(browser.open(f"{self.live_server_url}/add").read(), b"2")
        self.assertEqual(names(), ["live", "live"])
