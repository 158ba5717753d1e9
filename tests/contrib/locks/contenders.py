"""Holders and waiters for the tests of locks, and what their rows show."""

import threading

from django.db import connection

import raftlog
from raftlog.contrib.locks import lock
from raftlog.contrib.locks.models import Claim

HELD = Claim.objects.filter(token__isnull=False)
WAITING = Claim.objects.filter(token=None)


def hold(inside=lambda lease: None, name="x", **options):
    with lock(name, **options) as lease:
        inside(lease)


class Contender(threading.Thread):
    """Holds a lock in its own thread, until leaves(). Its thread sets `lease`, or `error` if it gets no lock."""

    def __init__(self, name="x", **options):
        super().__init__()
        self.options = {"name": name, "ttl": 30, "timeout": 60} | options
        self.entered, self.may_leave = threading.Event(), threading.Event()
        self.lease = self.error = None
        self.start()

    def run(self):
        try:
            with lock(**self.options) as self.lease:
                self.entered.set()
                assert self.may_leave.wait(60)
        except (raftlog.exceptions.LockNotAcquired, raftlog.exceptions.LockLost) as error:
            self.error = error
        finally:
            connection.close()

    def enters(self):
        assert self.entered.wait(60)
        return self

    def leaves(self):
        self.may_leave.set()
        self.join(60)
        assert not self.is_alive()


def count(node, name):
    """How often a command was proposed."""
    return sum(name.encode() in payload for payload in node.proposed)


def waiting():
    return list(WAITING.order_by("ticket").values_list("label", flat=True))
