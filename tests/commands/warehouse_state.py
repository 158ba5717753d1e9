"""Recognizes the entries of commands, and reads the stock that they have left."""

from raftlog.raft.consensus.entries import COMMAND
from tests.apply.warehouse.models import Item


def is_command(payloads):
    return payloads[0][0] == COMMAND


def stock():
    return Item.objects.get(name="nail").stock
