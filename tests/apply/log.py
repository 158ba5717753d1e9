"""Entries as a client proposes them, and the rows of the database after them."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing

from django.db import connection

from raftlog.apply.failures import refusal_of
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.commands import codec
from raftlog.commands.decorator import Command
from raftlog.commands.idempotency_key import IdempotencyName
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import COMMAND, NO_OP_PAYLOAD, OPEN_SESSION, EntryBatch, Run, client_payload
from raftlog.raft.server.ports import APPLIED, FAILED, REFUSED, Outcome

SESSION = bytes(range(16))
CLUSTER = "c" * 32
START = 1_700_000_000_000_000  # microseconds

TABLES = (
    *("warehouse_item", "warehouse_order", "warehouse_shelf"),
    *("raftlog_appliedindex", "raftlog_clientsession", "raftlog_sessionresult"),
)


def configuration(cluster_id: str = CLUSTER) -> bytes:
    return encode_configuration(Configuration(cluster_id, {"a": Server("ws://a")}, ("a",)))


class LogWriter:
    """The payloads of one client, in order."""

    def __init__(self, session: bytes = SESSION) -> None:
        self.session = session
        self.payloads: list[bytes] = []
        self._sequence = 0

    def open(self) -> "LogWriter":
        self.payloads.append(
            client_payload(kind=OPEN_SESSION, session=self.session, sequence=0, acknowledged_below=0, body=b"")
        )
        return self

    def add(
        self,
        command: Command,
        *,
        acknowledged_below: int = 0,
        sequence: int = 0,
        key: IdempotencyName | None = None,
        **arguments,
    ) -> bytes:
        self._sequence = sequence or self._sequence + 1
        payload = client_payload(
            COMMAND, self.session, self._sequence, acknowledged_below, command.encode(arguments, 1 << 20, key)
        )
        self.payloads.append(payload)
        return payload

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
        return codec.decode(outcome.result)
    name, text = refusal_of(outcome)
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
