"""Entries as a client proposes them, and the rows of the database after them."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing

import msgspec
from django.db import connection
from django.db.models import Model

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.write_set import (
    FORMAT,
    CallGroup,
    CallRecord,
    Inserts,
    Origin,
    WriteSet,
    encode_write_set,
)
from raftlog.client.refusals import refusal_of
from raftlog.commands.decorator import Command
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.values import codec
from raftlog.commands.values.encryption import decrypt
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import (
    COMMAND,
    HEADER_BYTES,
    NO_OP_PAYLOAD,
    OPEN_SESSION,
    TRANSACTION,
    EntryBatch,
    Run,
    client_payload,
)
from raftlog.raft.server.ports import APPLIED, FAILED, REFUSED, Outcome
from tests.apply.warehouse.models import Item

SESSION = bytes(range(16))
CLUSTER = "c" * 32
START = 1_700_000_000_000_000  # microseconds

TABLES = (
    *("warehouse_item", "warehouse_order", "warehouse_shelf"),
    *("raftlog_appliedindex", "raftlog_clientsession", "raftlog_sessionresult", "raftlog_rejection"),
    *("raftlog_assignedkey", "raftlog_member"),
)


def configuration(cluster_id: str = CLUSTER) -> bytes:
    return encode_configuration(Configuration(cluster_id, {"a": Server("ws://a")}, ("a",)))


def changing(model: type[Model], *steps, base: int = 0) -> WriteSet:
    """Return a SQLite write set with these steps, which all change the model's table."""
    table = _table_schema(model)
    return WriteSet(FORMAT, base, 0, [(table.name, table.digest)], list(steps), [], [])


def _table_schema(model: type[Model]):
    connection.ensure_connection()
    with connection.local_transaction.internal():
        return connection.local_transaction.applier.schema.table(model._meta.db_table)


def inserting(*rows: Model, base: int = 0, **fields) -> WriteSet:
    """Return the write set that inserts these rows of one table, as the default database would capture it."""
    table = _table_schema(type(rows[0]))
    images = [[getattr(row, column) for column in table.columns] for row in rows]
    if connection.vendor == "postgresql":
        images = [[None if value is None else str(value) for value in image] for image in images]
        fields["origin"] = Origin(0, "", {table.name: sum_of(images)}, [], msgspec.msgpack.encode([]))
    return WriteSet(FORMAT, base, 0, [(table.name, table.digest)], [Inserts(0, images)], [], [], **fields)


def group_of(call: bytes, status: int = APPLIED, result: bytes = codec.encode(None), term: int = 1) -> bytes:
    """Return the entry of a group that has this call and changes no rows. The worker has the caller's session."""
    header, body = call[:HEADER_BYTES], call[HEADER_BYTES:]
    write_set = WriteSet.of_steps([])
    write_set.group = CallGroup(term, [CallRecord(header, codec.name_of_command(body), body, status, result)])
    return bytes([TRANSACTION]) + header[1:] + encode_write_set(write_set)


class LogWriter:
    """The payloads of one client, in order."""

    def __init__(self, session: bytes = SESSION) -> None:
        self.session = session
        self.payloads: list[bytes] = []
        self._sequence = 0

    def open(self) -> LogWriter:
        self.payloads.append(
            client_payload(kind=OPEN_SESSION, session=self.session, sequence=0, acknowledged_below=0, body=b"")
        )
        return self

    def call(self, command: Command, *, key: IdempotencyName | None = None, **arguments) -> bytes:
        """Return the payload of a call. It is not added, because only a worker's entry takes it into the log."""
        return self.payload(COMMAND, command.encode(arguments, 1 << 20, key))

    def payload(self, kind: int, body: bytes, *, acknowledged_below: int = 0, sequence: int = 0) -> bytes:
        self._sequence = sequence or self._sequence + 1
        return client_payload(kind, self.session, self._sequence, acknowledged_below, body)

    def add(self, write_set: WriteSet, **header) -> bytes:
        self.payloads.append(self.payload(TRANSACTION, encode_write_set(write_set), **header))
        return self.payloads[-1]

    def add_item(self, name: str, stock: int = 0, **header) -> bytes:
        """Add a transaction that inserts an item."""
        return self.add(
            inserting(Item(pk=100 + self._sequence, name=name, stock=stock), base=len(self.payloads)), **header
        )

    def raw(self, payload: bytes) -> None:
        self.payloads.append(payload)


def opened() -> LogWriter:
    """A log that begins with a configuration and an open session, as every log does."""
    writer = LogWriter()
    writer.payloads += [configuration(), NO_OP_PAYLOAD]
    return writer.open()


def batch(payloads: list[bytes], first_index: int, *, term: int = 1, log_time: int = START) -> EntryBatch:
    made = EntryBatch(first_index, [Run(count=len(payloads), term=term, log_time=log_time)], payloads)
    made.check()
    return made


def apply_all(
    machine: DatabaseStateMachine, payloads: list[bytes], sizes: Iterable[int] = (), *, log_time: int = START
) -> list[Outcome]:
    """Apply `payloads` after the last applied entry, in batches of these sizes, and the rest in one batch."""
    outcomes: list[Outcome] = []
    rest = list(payloads)
    for size in [*sizes, len(rest)]:
        part, rest = rest[:size], rest[size:]
        if part:
            outcomes += machine.apply(batch(part, machine.last_applied + 1, log_time=log_time))
    return outcomes


def value_or_failure(outcome: Outcome):
    """The return value of a command that was applied. Otherwise ("failed" or "refused", the error's name, its text)."""
    if outcome.status == APPLIED:
        return codec.decode(decrypt(outcome.result))
    name, text = refusal_of(outcome)
    if outcome.status == FAILED:
        text = decrypt_failure(outcome.result).text
    return {FAILED: "failed", REFUSED: "refused"}[outcome.status], name, text


def dump() -> dict[str, list[tuple]]:
    """All rows of all tables."""
    content = {}
    with connection.cursor() as cursor:
        for table in TABLES:
            cursor.execute(f"SELECT * FROM {table}")
            rows = [tuple(bytes(v) if isinstance(v, memoryview) else v for v in row) for row in cursor.fetchall()]
            content[table] = sorted(rows, key=repr)
    return content


def empty() -> None:
    """Empty the SQLite database, as before the first entry."""
    connection.close()
    with closing(sqlite3.connect(connection.settings_dict["NAME"])) as raw, raw:
        names = raw.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        for (name,) in names:
            if name.startswith("warehouse_") or name == "raftlog_idempotencykey":
                raw.execute(f"DELETE FROM {name}")
            elif name.startswith("raftlog_"):  # a new state machine creates them again
                raw.execute(f"DROP TABLE {name}")
