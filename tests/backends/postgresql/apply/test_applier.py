"""The primary answers a commit before it writes the apply metadata, which batches share (rule: primary first)."""

import threading
from contextlib import suppress

import msgspec
import psycopg
import pytest
from django.db import connection

from raftlog.apply.held import EntryPrimary
from raftlog.apply.modes import Mode
from raftlog.apply.transactions.write_set import (
    CHANGES_PRIMARY,
    FORMAT,
    HAS_NOTIFICATIONS,
    HAS_STATEMENTS,
    NEEDS_ONLY_PRIMARY,
    Notifications,
    Origin,
    Primary,
    Statement,
    StatementResult,
    WriteSet,
    encode_write_set,
)
from raftlog.backends.postgresql.apply.applier import TransactionEntry
from raftlog.backends.postgresql.gate import gate
from raftlog.conf import load_settings
from raftlog.exceptions.apply import ApplyStopped
from raftlog.raft.consensus.entries import TRANSACTION, EntryBatch, client_payload
from raftlog.raft.server.ports import ApplyProgress
from tests.apply.log import SESSION, apply_all
from tests.backends import postgresql
from tests.backends.postgresql.batches import started
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

SHOWN = "SELECT (SELECT count(*) FROM worded), applied_index FROM raftlog_appliedindex"


class PrimaryNode(ApplyProgress):
    """Records what the database shows whenever callers are answered, and hands out `later` one entry at a time."""

    def __init__(self, node):
        self.node, self.machine, self.other = node, node.machine, node.other
        self.answers, self.later, self.epoch = [], [], 0
        self.machine.progress = self
        self.machine.first_mode = lambda: Mode.TOGETHER  # also after an entry that is applied alone
        apply_all(self.machine, [self.entry(Primary(load_settings().node_id, "", 0), flags=CHANGES_PRIMARY)])

    def entry(self, *steps, flags, origin=None):
        self.node.sequence += 1
        body = encode_write_set(WriteSet(FORMAT, 0, flags, [], list(steps), [], [], origin=origin))
        return client_payload(TRANSACTION, SESSION, self.node.sequence, 0, body)

    def prepared(self, *steps, flags=NEEDS_ONLY_PRIMARY):
        gid = f"raftlog-0-{self.node.sequence}"
        self.other.execute(
            f"BEGIN; SET LOCAL raftlog.capture = off; INSERT INTO worded VALUES ('{gid}'); "
            f"SELECT raftlog.mark('{gid}', true); PREPARE TRANSACTION '{gid}'"
        )
        return self.entry(*steps, flags=flags, origin=Origin(self.epoch, gid, {}, [], msgspec.msgpack.encode([])))

    def note_visible(self, index, outcomes, epoch):
        self.epoch = epoch
        self.answers += [self.other.execute(SHOWN).fetchone() for _ in outcomes]

    def next_entries(self, index):
        return EntryBatch(index + 1, [(1, 1, 0)], [self.later.pop(0)]) if self.later else None


@pytest.fixture
def primary(django_db_blocker):
    with django_db_blocker.unblock(), started() as node:
        postgresql.require_prepared_transactions(node.other)
        yield PrimaryNode(node)


def test_each_commit_is_answered_once_it_is_visible_and_the_metadata_is_written_once(primary):
    before = primary.machine.last_applied
    first, *primary.later = (primary.prepared() for _ in range(3))
    assert len(apply_all(primary.machine, [first])) == 3
    assert primary.answers == [(1, before), (2, before), (3, before)]
    assert primary.other.execute(SHOWN).fetchone() == (3, before + 3)
    assert not primary.other.execute("TABLE raftlog.markers").rowcount


def test_a_notification_ends_the_batch_and_is_not_answered_before_it_is_sent(primary):
    notifying = primary.prepared(Notifications([("channel", "")]), flags=HAS_NOTIFICATIONS | NEEDS_ONLY_PRIMARY)
    primary.later = [notifying, primary.prepared()]
    apply_all(primary.machine, [primary.prepared()])
    assert (len(primary.answers), len(primary.later)) == (1, 1)


def test_a_transaction_that_the_server_has_lost_is_not_answered_before_its_rows_are_written(primary):
    entry = primary.prepared()
    postgresql.roll_back_prepared(primary.other)
    apply_all(primary.machine, [entry])
    assert primary.answers == []


def test_a_reader_that_waits_for_a_moment_without_markers_ends_the_batch(primary, monkeypatch):
    monkeypatch.setattr(gate, "_READER_INTERVAL", 60)
    primary.later = [primary.prepared(), primary.prepared()]
    next_entries, statements = primary.next_entries, []

    def execute(sql):
        result = reader.execute(sql)
        statements.append(sql)
        return result

    def start_reader(index):
        thread.start()
        wait_until(lambda: any(sql.startswith("NOTIFY") for sql in statements))
        primary.next_entries = next_entries
        return next_entries(index)

    with postgresql.connect(connection.settings_dict) as reader:
        thread, primary.next_entries = threading.Thread(target=gate.begin_consistent, args=[execute]), start_reader
        apply_all(primary.machine, [primary.prepared()])
        thread.join()
    assert len(primary.later) == 1


def test_a_primary_that_holds_an_entry_closes_its_gate_before_it_lets_followers_pass_it(primary, monkeypatch):
    epoch, watch = primary.epoch, primary.machine.watch
    watch.is_compared = True
    monkeypatch.setattr(watch, "hold", lambda held: primary.machine.stop())
    statement = Statement("DROP TABLE missing", [], {}, StatementResult(15, {}, [], [], []))
    with suppress(ApplyStopped):
        apply_all(primary.machine, [primary.entry(statement, flags=HAS_STATEMENTS)])
    assert (primary.epoch, gate.Gate(primary.other).is_open(epoch)) == (0, False)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_primary_remembers_whether_it_has_committed_after_the_apply_transaction_is_rejected(
    primary, monkeypatch, is_lost
):
    """A majority may reject the entry only if the primary's server has lost its transaction."""
    watch, primaries = primary.machine.watch, []

    def reject(self):
        raise psycopg.IntegrityError("as the test says")

    def hold(held):
        primaries.append(held.primary)
        primary.machine.stop()

    apply_all(primary.machine, [primary.prepared()])
    entry = primary.prepared()
    if is_lost:
        postgresql.roll_back_prepared(primary.other)
    watch.is_compared, watch.has_peers, watch.hold = True, lambda: True, hold
    monkeypatch.setattr(TransactionEntry, "finish", reject)
    with pytest.raises(ApplyStopped, match="was held"):
        apply_all(primary.machine, [entry])
    assert primaries == [EntryPrimary(load_settings().node_id, has_committed_here=not is_lost)]
