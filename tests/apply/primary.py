"""What a node does on raftlog's PostgreSQL engine besides applying the log: it runs the queued commands."""

import msgspec
from django.db import connections

from raftlog.apply.batch import Entry
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.write_set import FORMAT, Inserts, Origin, WriteSet, encode_write_set
from raftlog.backends.postgresql.apply import queued_commands
from raftlog.backends.postgresql.primary.command_runner import run_queued
from raftlog.commands.registry import registry
from raftlog.raft.consensus.entries import HEADER_BYTES, TRANSACTION
from raftlog.utils.staleness import local_reads
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item


def queues_commands() -> bool:
    return connections.settings["default"]["ENGINE"] == "raftlog.backends.postgresql"


def run_queue(known=registry) -> None:
    """Run the queued commands on this thread's connection, which must not be the one that applies the log."""
    connection = connections["default"]
    while True:
        with local_reads(), connection.cursor() as cursor:
            cursor.execute(queued_commands.select_oldest("public"))
            entries = [Entry(*numbers, bytes(payload)) for *numbers, payload in cursor]
        if not entries:
            return
        for entry in entries:
            run_queued(connection, entry, known)


def add_item(log, name: str) -> None:
    """Add one entry that inserts an item: a command or, where that would only be queued, a transaction."""
    log.add(commands.add_item, name=name)
    if queues_commands():
        connection = connections["default"]
        connection.ensure_connection()
        with connection.local_transaction.internal():
            table = connection.local_transaction.applier.schema.table(Item._meta.db_table)
        item = Item(pk=100 + len(log.payloads), name=name)
        image = [None if (value := getattr(item, column)) is None else str(value) for column in table.columns]
        origin = Origin(0, "", {table.name: sum_of([image])}, [], [], msgspec.msgpack.encode([]))
        write_set = WriteSet(FORMAT, 0, 0, [(table.name, table.digest)], [Inserts(0, [image])], [], [], origin=origin)
        log.payloads[-1] = bytes([TRANSACTION]) + log.payloads[-1][1:HEADER_BYTES] + encode_write_set(write_set)
