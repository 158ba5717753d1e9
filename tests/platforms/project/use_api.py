"""Imports every public name, and prints how each use of the node or the replicated database ends."""

import asyncio
import importlib
from pathlib import Path

from django.core.management import CommandError, call_command
from shop.commands import order
from shop.models import Order

import raftlog
from raftlog.contrib.feed import changes
from raftlog.contrib.locks import lock
from raftlog.contrib.locks.singleton import singleton
from raftlog.testing.cluster.cluster import RaftCluster
from raftlog.testing.inline import Inline
from raftlog.testing.processes import ProcessCluster

for name in raftlog.__all__:
    getattr(raftlog, name)
for name in ("contrib.feed.consumers", "settings", "signals", "testing.django"):
    importlib.import_module(f"raftlog.{name}")


def enter(manager):
    with manager:
        pass


USES = {
    "query": Order.objects.count,
    "save": lambda: Order.objects.create(note=""),
    "propose": lambda: order.propose(note=""),
    "apropose": lambda: asyncio.run(order.apropose(note="")),
    "outcome": lambda: raftlog.outcome(f"{'0' * 32}:1"),
    "linearizable": lambda: enter(raftlog.linearizable()),
    "lock": lambda: enter(lock("report")),
    "singleton": singleton(print),
    "changes": lambda: next(iter(changes())),
    "history": lambda: list(raftlog.history()),
    "raft": lambda: call_command("raft", "status"),
    "migrate": lambda: call_command("migrate", database="replicated"),
    "Inline": lambda: enter(Inline()),
    "RaftCluster": lambda: enter(RaftCluster()),
    "ProcessCluster": lambda: ProcessCluster(1, Path("raft")),
}
call_command("makemigrations", "shop", verbosity=0, skip_checks=False)
for name, use in USES.items():
    try:
        use()
    except CommandError as error:
        print(f"{name}: {error}")
    else:
        print(f"{name}: no error")
