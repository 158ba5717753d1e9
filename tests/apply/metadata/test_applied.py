"""Apply metadata: one statement writes it, every node has the same, and no crash leaves half of a checkpoint."""

import random
import sqlite3
from contextlib import closing

import psycopg
import pytest
from django.db import connection

from raftlog.apply.metadata import sessions
from raftlog.apply.transactions import versions
from raftlog.apply.transactions.write_set import FORMAT, Deletes, Inserts, Updates, WriteSet, encode_write_set
from raftlog.raft.consensus.entries import TRANSACTION, client_payload
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.databases import FIRST, replicated
from tests.apply.log import SESSION, TABLES, apply_all, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.marks import VENDORS

ITEM = "warehouse_item"


def rows(other):
    tables = [*TABLES, "raftlog_tables"]
    if connection.vendor == "sqlite":  # only there do rows have versions
        tables.append("raftlog_rows")
    return {table: sorted(other.execute(f"SELECT * FROM {table}").fetchall()) for table in tables}


def transaction(sequence, step, *, base):
    """An entry that has read row 100."""
    digest = connection.local_transaction.applier.schema.table(ITEM).digest
    stored = str if connection.vendor == "postgresql" else lambda value: value
    step.rows = [[value if value == b"" else stored(value) for value in row] for row in step.rows]
    write_set = WriteSet(FORMAT, base, 0, [(ITEM, digest)], [step], [], [[0, stored(100)]])
    return client_payload(TRANSACTION, SESSION, sequence, max(sequence - 5, 0), encode_write_set(write_set))


def mixed_log():
    """Inserts, updates, deletes and repeats. Some conflict, and some fail after their first row."""
    source, log = random.Random(1), opened()
    log.payloads += log.payloads[1:2] * (FIRST - 4)
    for sequence in range(1, 25):
        key, base = source.randrange(100, 104), len(log.payloads) - source.randrange(3)
        new = [[200 + sequence, f"n{sequence}", 0], [key, f"k{key}", 0]]
        step = source.choice(
            [Inserts(0, new)] * 2 + [Updates(0, [2], [[key, b"", sequence]]), Deletes(0, [[key, b""]])]
        )
        if sequence % 6:
            with connection.local_transaction.internal():
                log.raw(transaction(sequence, step, base=base))
        else:
            log.add(inserting(Item(pk=300 + sequence, name=f"c{sequence}")), sequence=sequence)
            log.raw(log.payloads[-4])
    return log.payloads


def before_each_statement(monkeypatch, callback):
    raw, execute = connection.connection, psycopg.Cursor.execute

    def looking(cursor, *arguments, **options):
        if cursor.connection is raw:
            callback(arguments[0])
        return execute(cursor, *arguments, **options)

    if connection.vendor == "sqlite":
        sqlite3.Connection.set_trace_callback(raw, callback)  # also for raftlog's own statements
    else:
        monkeypatch.setattr(psycopg.Cursor, "execute", looking)


@pytest.mark.parametrize("vendor", VENDORS)
@pytest.mark.slow
def test_a_crash_before_any_statement_leaves_the_apply_metadata_of_a_whole_entry(
    vendor, tmp_path, monkeypatch, django_db_blocker
):
    """The first node restarts after each entry. The second one applies batches, and is looked at all the time."""
    monkeypatch.setattr(versions, "MAX_RECENT", 14)
    monkeypatch.setattr(sessions, "MAX_RECENT_BYTES", 80)
    whole, outcomes, left = [], [], []
    with django_db_blocker.unblock(), replicated(vendor, tmp_path) as other:
        for payload in (payloads := mixed_log()):
            with closing(new_machine()) as machine:
                outcomes += apply_all(machine, [payload])
            whole.append(rows(other))
    with django_db_blocker.unblock(), replicated(vendor, tmp_path) as other:
        with closing(new_machine()) as machine:
            apply_all(machine, payloads[:1])
            before_each_statement(monkeypatch, lambda sql: left.append(rows(other)))
            assert apply_all(machine, payloads[1:], [6, 5, 1, 9, 2]) == outcomes
        assert rows(other) == whole[-1]
    assert len(left) > 100
    assert all(state in whole for state in left)
    assert {outcome.status for outcome in outcomes} == {APPLIED, FAILED}
    for checkpoint in ["raftlog_sessionresult", *["raftlog_rows"] * (vendor == "sqlite")]:  # only SQLite certifies
        assert len({repr(state[checkpoint]) for state in whole}) > 2


def test_an_entry_writes_its_row_the_apply_metadata_and_the_feed_and_nothing_else(
    tmp_path, monkeypatch, django_db_blocker
):
    statements = []
    with django_db_blocker.unblock(), replicated("sqlite", tmp_path), closing(new_machine()) as machine:
        start = mixed_log()[: FIRST - 1]
        with connection.local_transaction.internal():
            first, second = (transaction(n, Inserts(0, [[n, f"n{n}", 0]]), base=FIRST - 1) for n in (1, 2))
        apply_all(machine, [*start, first], [len(start)])
        before_each_statement(monkeypatch, statements.append)
        assert apply_all(machine, [second])[0].status == APPLIED
    written = [sql.split()[:3] for sql in dict.fromkeys(statements) if not sql.startswith(("SELECT", "PRAGMA", "--"))]
    assert written[1:-1] == [
        ["INSERT", "INTO", f'main."{ITEM}"'],
        ["UPDATE", "raftlog_appliedindex", "SET"],
        ["INSERT", "INTO", "raftlog_change"],
    ]
