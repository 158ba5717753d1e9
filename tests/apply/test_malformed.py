"""No entry stops the nodes, unless a newer release may apply it (rule: malformed entries)."""

import copy
import itertools
import random
from contextlib import closing
from unittest.mock import Mock

import msgspec
import pytest
from django.db import connection

from raftlog.apply.transactions import fragments
from raftlog.apply.transactions import write_set as steps
from raftlog.apply.transactions.write_set import FORMAT, WriteSet
from raftlog.exceptions.apply import UnknownEntry
from raftlog.exceptions.consensus import InvalidEntry, MalformedEntry
from raftlog.node.validation import check_entry
from raftlog.raft.consensus.entries import (
    CHECKSUM,
    CLIENT_KINDS,
    COMMAND,
    FRAGMENT,
    HEADER_BYTES,
    OPEN_SESSION,
    SCHEMA,
    TRANSACTION,
    client_payload,
)
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.log import SESSION, apply_all, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.seeds import FIRST_SEED

encode = msgspec.msgpack.encode
ODD_VALUES = (None, True, 0, 1, -1, 99, 2**63, 2**64 - 1, 1.5, "", "5x", b"", b"\xff", [], [[]], [0], {}, {"a": 1})
TABLE = Item._meta.db_table


def write_set(*its_steps, flags=0, **fields):
    return msgspec.structs.replace(WriteSet(FORMAT, 0, flags, [], list(its_steps), [], []), **fields)


def valid_bodies(vendor):
    """Yield each kind of entry that goes to the database, with each step that this engine has."""
    connection.ensure_connection()
    with connection.local_transaction.internal():
        table = connection.local_transaction.applier.schema.table(TABLE)
    row = [7, "nail", 1] if vendor == "sqlite" else ["7", "nail", "1"]
    fields = {"tables": [(TABLE, table.digest)]}
    if vendor == "sqlite":
        fields |= {"read_tables": [TABLE], "read_rows": [[0, 7]]}
        own_steps = [
            steps.SequenceSet(TABLE, 5),
            steps.Addition(TABLE, "id = ?", [7], 1, {"stock": 1}, {}),
            steps.Statistics({TABLE: [(None, "1")]}),
            steps.VirtualWrite(TABLE, "SELECT ?", [[1]]),
        ]
        yield TRANSACTION, write_set(steps.Inserts(0, [row]), flags=steps.FAST_PATH, **fields)
        yield TRANSACTION, write_set(steps.Inserts(0, [row]), allocated=[steps.KeyOrigin(TABLE, 7, 0, 1)], **fields)
    else:
        fields["origin"] = steps.Origin(0, "", {TABLE: bytes(16)}, [], encode([]))
        own_steps = [
            steps.SequencePositions([(f"{TABLE}_id_seq", 9, True)]),
            steps.Notifications([("work", "a")]),
            steps.SearchPath("{public}"),
            steps.UpkeepStatement("ANALYZE", "public", "a"),
            steps.Abort("a"),
        ]
    insert, delete = steps.Inserts(0, [row]), steps.Deletes(0, [[row[0], b""]])
    for step in [steps.Updates(0, [2], [[row[0], b"", row[2]]]), *own_steps]:
        yield TRANSACTION, write_set(insert, step, delete, **fields)
    replay = steps.Replay(TABLE, steps.DELETE, f"DELETE FROM {TABLE} WHERE id = 0", [], {}, [], [0])
    yield TRANSACTION, write_set(replay, flags=steps.HAS_REPLAYS, **fields)
    proved_by_keys = msgspec.structs.replace(replay, selection=steps.Selection("WHERE id = 0", 0))
    yield TRANSACTION, write_set(proved_by_keys, flags=steps.HAS_REPLAYS, **fields)
    altered = [steps.Altered(TABLE, bytes(16), [(2, row[2])], [2], [[row[0], row[2]]])]
    yield SCHEMA, write_set(steps.Statement("SELECT 1", []), flags=steps.HAS_STATEMENTS, altered=altered, **fields)
    yield CHECKSUM, write_set(steps.Checksum(TABLE, 1, bytes(16)))
    yield FRAGMENT, write_set(steps.Fragment(b"stream", 0, 0, b"data"))
    yield TRANSACTION, write_set(fragments=steps.Fragments(b"stream", 0, 4))
    header, body = client_payload(COMMAND, SESSION, 2**62, 0, b""), commands.add_item.encode({"name": "nail"}, 1000)
    group = steps.CallGroup(1, [steps.CallRecord(header, "warehouse.add_item", body, steps.SKIPPED, b"")])
    yield TRANSACTION, write_set(insert, steps.EndOfCall(0), delete, group=group, **fields)
    yield COMMAND, msgspec.msgpack.decode(body)
    yield OPEN_SESSION, "a program"


def places(value):
    """Yield (container, key) for every value that is nested in this one."""
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places(value[key])


def mutated(body, rng):
    """Return the body with one value replaced or removed, one byte replaced, or its end cut off."""
    data, choice = encode(body), rng.random()
    root = [msgspec.msgpack.decode(data)]
    if choice < 0.1:
        at = rng.randrange(len(data))
        return data[:at] + rng.choice([b"", rng.randbytes(1) + data[at + 1 :]])
    container, key = rng.choice(list(places(root)))
    if choice < 0.25 and container is not root:
        del container[key]
    else:  # mostly a value of the same type, because the others don't get past the decoder
        similar = [value for value in ODD_VALUES if type(value) is type(container[key])]
        container[key] = copy.deepcopy(rng.choice(similar if similar and choice < 0.7 else ODD_VALUES))
    return encode(root[0])


def may_be_newer(payload, vendor):
    try:
        check_entry(payload, vendor=vendor)
    except InvalidEntry as error:
        return not isinstance(error, MalformedEntry)
    return False


class Applied:
    """A state machine, and the session of one client."""

    def __init__(self):
        self.machine = new_machine()
        self.machine.stop()  # so that an error of the database is raised, and not waited out
        self._sequences = itertools.count(1)
        apply_all(self.machine, opened().payloads)

    def payload(self, kind, body):
        sequence = next(self._sequences)
        return client_payload(kind, SESSION, sequence, sequence, body)

    def statuses(self, *entries):
        return [outcome.status for outcome in apply_all(self.machine, [self.payload(*entry) for entry in entries])]


@pytest.fixture
def applied(database):
    made = Applied()
    with closing(made.machine):
        yield made


@pytest.mark.parametrize("count", [150, pytest.param(5000, marks=pytest.mark.long("scenarios"))])
def test_a_mutated_entry_gets_a_result_or_is_left_to_a_newer_release(database, applied, count):
    rng, bodies, stops = random.Random(FIRST_SEED), list(valid_bodies(database)), {}
    for _ in range(count):
        kind, body = rng.choice(bodies)
        # With a later base, the entry has no conflict, which would end it early.
        if isinstance(body, WriteSet):
            body = msgspec.structs.replace(body, base=applied.machine.last_applied - rng.choice([0, 0, 0, 2]))
        payload = applied.payload(kind, mutated(body, rng))
        if not may_be_newer(payload, database):
            try:
                apply_all(applied.machine, [payload])
            except Exception as error:  # noqa: BLE001  (all are reported together)
                stops[repr(error)[:300]] = payload[HEADER_BYTES:]
    assert stops == {}


@pytest.mark.parametrize("kind", [TRANSACTION, SCHEMA, CHECKSUM, FRAGMENT])
def test_an_entry_that_no_release_decodes_fails_without_asking_the_other_hosts(applied, kind):
    applied.machine.watch.is_compared = True  # nothing would end the wait for them
    valid = TRANSACTION, encode(write_set())
    assert applied.statuses(valid, (kind, b"text"), valid) == [APPLIED, FAILED, APPLIED]


def test_an_entry_without_a_header_is_passed(applied):
    payloads = [bytes([kind]) for kind in CLIENT_KINDS]
    assert apply_all(applied.machine, payloads) == []
    assert applied.machine.last_applied == 3 + len(payloads)


@pytest.mark.parametrize("body", [[FORMAT + 1, "anything"], [FORMAT, 0, 0, [], [[99, "a new step"]], [], []]])
def test_an_entry_that_a_newer_release_may_apply_is_never_skipped(applied, body):
    with pytest.raises(UnknownEntry, match="Install the version"):
        applied.statuses((TRANSACTION, encode(write_set())), (TRANSACTION, encode(body)))
    assert applied.machine.last_applied == 4


def test_an_entry_on_which_this_release_has_a_bug_is_never_skipped(database, applied, monkeypatch):
    monkeypatch.setattr("raftlog.apply.transactions.fragments.FragmentStore.store", Mock(side_effect=IndexError))
    with pytest.raises(UnknownEntry, match="IndexError"):
        applied.statuses((FRAGMENT, encode(fragments.discard(b"stream"))))
    assert applied.machine.last_applied == 3


@pytest.mark.parametrize("part", [0, 1])
def test_a_large_transaction_with_a_malformed_part_changes_nothing(database, applied, part):
    whole = next(body for _, body in valid_bodies(database) if not body.flags and not body.allocated)
    parts = [encode(whole.steps[:1]), b"text" if part else encode([steps.Inserts(5, [])])]
    whole.steps, whole.base = fragments.Parts(parts.__getitem__, 2, sum(map(len, parts))), 3
    entries = [(TRANSACTION, encode(each)) for each in fragments.cut(whole, fragments.encode_rest(whole), b"stream")]
    assert applied.statuses(*entries) == [APPLIED, FAILED]
    assert not Item.objects.exists()
