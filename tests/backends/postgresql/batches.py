"""A node that applies batches of entries to a PostgreSQL database."""

from contextlib import closing, contextmanager

import msgspec
from django.db import connection

from raftlog.apply.transactions.write_set import (
    FORMAT,
    HAS_STATEMENTS,
    Origin,
    Statement,
    StatementResult,
    WriteSet,
    encode_write_set,
)
from raftlog.backends.postgresql.capture.net_changes import NetStepBuilder
from raftlog.client.node_log import log_replaced
from raftlog.client.transaction_log import InlineLog
from raftlog.raft.consensus.entries import TRANSACTION, client_payload
from raftlog.raft.server.ports import APPLIED
from tests.apply.conftest import default_database
from tests.apply.log import SESSION, apply_all, opened
from tests.apply.machines import new_machine
from tests.apply.transactions.captured import as_captured
from tests.backends import postgresql

ORIGIN = Origin(0, "", {}, [], msgspec.msgpack.encode([]))


class Node:
    def __init__(self, machine, other):
        self.machine, self.other, self.sequence = machine, other, 0
        apply_all(machine, opened().payloads)
        with connection.local_transaction.internal():
            self.tables = dict(enumerate(map(connection.local_transaction.applier.schema.table, ["parent", "child"])))

    def entry(self, *changes, base):
        builder = NetStepBuilder(self.tables, "{public}")
        builder.add_all(map(as_captured, changes))
        steps = builder.all_steps()
        self.sequence += 1
        body = encode_write_set(WriteSet(FORMAT, base, 0, builder.tables, steps, [], [], origin=ORIGIN))
        return client_payload(TRANSACTION, SESSION, self.sequence, self.sequence, body)

    def batch(self, *entries):
        """Each entry is based on the one before it."""
        return [self.entry(*changes, base=base) for base, changes in enumerate(entries, self.machine.last_applied)]

    def apply(self, *entries):
        assert {outcome.status for outcome in apply_all(self.machine, self.batch(*entries))} == {APPLIED}

    def repeat(self, *statements):
        """Apply a schema entry whose statements change no definition."""
        self.sequence += 1
        result = StatementResult(self.other.info.server_version // 10_000, {}, [], [], [])
        steps = [Statement(statement, [], result=result) for statement in statements]
        body = encode_write_set(
            WriteSet(FORMAT, self.machine.last_applied, HAS_STATEMENTS, [], steps, [], [], origin=ORIGIN)
        )
        [outcome] = apply_all(self.machine, [client_payload(TRANSACTION, SESSION, self.sequence, self.sequence, body)])
        assert outcome.status == APPLIED


@contextmanager
def started(**options):
    database = postgresql.settings(0, postgresql.SCHEMA, **options)
    with (
        log_replaced("default", InlineLog()),
        default_database(database),
        postgresql.connect(database) as other,
        closing(new_machine()) as machine,
    ):
        yield Node(machine, other)
