"""Two nodes at one index have one running hash, unless they differ (rule: fingerprints)."""

import random
from pathlib import Path

import pytest
from django.db import connection

from raftlog.apply.metadata import running_hash
from raftlog.apply.metadata.applied import read_applied
from raftlog.apply.metadata.running_hash import HashHistory, Link, decode_differences, extend, first_difference
from raftlog.apply.modes import Mode
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.write_set import (
    Addition,
    Deletes,
    Inserts,
    Updates,
    row_hash,
)
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.schema.table_schema import Schema
from tests.apply.log import apply_all, opened
from tests.apply.machines import new_machine
from tests.apply.metadata.item_log import ITEM, OLD, Log, raw
from tests.apply.warehouse.models import Item
from tests.backends.sqlite3.fingerprints import scan


def kept_and_scanned():
    other = raw()
    kept = {name: versions.fingerprint for name, versions in Versions(other).tables().items()}
    found = {name: kept.get(name, EMPTY) for name in Schema(other).table_names()}, scan(other, Schema(other))
    other.close()
    return found


def mixed_log(seed: int) -> list[bytes]:
    rng, log = random.Random(seed), Log()
    for number in range(30):
        pk, base = rng.randint(1, 6), number + 3
        step = rng.choice(
            [
                Inserts(0, [[pk, rng.choice("abcd"), number]]),
                Inserts(0, [[1000 + number, f"t{number}", number]]),
                Updates(0, [2], [[pk, b"", rng.choice([1, -1])]]),
                Deletes(0, [[pk, b""]]),
            ]
        )
        log.transaction(step, base=rng.choice([3, base, base]))
    return log.writer.payloads


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_running_hash_does_not_depend_on_batches(replicated_sqlite, seed):
    found = []
    for sizes in ([], [1] * 33, [7, 2, 11, 5]):
        with replicated_sqlite():
            machine = new_machine("default")
            apply_all(machine, mixed_log(seed), sizes)
            history = machine.watch.history
            assert read_applied(connection).fingerprint == history.value_at(33) != EMPTY
            kept, scanned = kept_and_scanned()
            assert kept == scanned
            found.append([(history.value_at(i), history.differences_at(i)) for i in range(34)])
            machine.close()
    assert found[0] == found[1] == found[2]
    assert len({value for value, _ in found[0]}) > 20


def test_another_value_in_a_row_gives_another_running_hash(replicated_sqlite):
    values = []
    for stock in (1, 2):
        with replicated_sqlite():
            machine, log = new_machine("default"), Log()
            log.transaction(Inserts(0, [[1, "same", 1]]), base=3)
            log.transaction(Inserts(0, [[2, "other", stock]]), base=4)
            apply_all(machine, log.writer.payloads)
            values.append([machine.watch.history.value_at(i) for i in range(4, 6)])
            assert set(machine.watch.history.differences_at(5)) == {ITEM}
            machine.close()
    assert values[0][0] == values[1][0]
    assert values[0][1] != values[1][1]


def test_the_running_hash_survives_a_restart(replicated_sqlite):
    with replicated_sqlite():
        machine, log = new_machine("default"), opened()
        log.add_item("a")
        apply_all(machine, log.payloads)
        value = machine.watch.value_at(4)
        machine.close()
        again = new_machine("default")
        assert again.watch.value_at(4) == value
        assert again.watch.value_at(3) is None
        again.close()


def test_rows_that_were_there_before_count(replicated_sqlite):
    with replicated_sqlite():
        Item.objects.create(id=1, name="from before")
        other = raw()
        for table in ("raftlog_appliedindex", "raftlog_tables", "raftlog_rows"):
            other.execute(f"DROP TABLE {table}")
        other.close()
        connection.close()
        machine, log = new_machine("default"), opened()
        log.add_item("a")
        apply_all(machine, log.payloads)
        kept, scanned = kept_and_scanned()
        assert kept == scanned
        assert kept[ITEM] != EMPTY
        machine.close()


# Refusals that nothing explains


def refused(steps, *, base, edit, entries=()):
    """Apply `steps` as entry 5 after an edit by hand. Returns why the entry was held, or None."""
    machine, log = new_machine("default"), Log()
    log.transaction(Inserts(0, [[1, "a", 1], [2, "b", 2]]), base=3)
    for entry in entries:
        log.transaction(entry, base=4)
    log.transaction(*steps, base=base)
    apply_all(machine, log.writer.payloads[:-1])
    if edit:
        other = raw()
        other.execute(edit)
        other.close()
    causes = []

    def accept(held):
        causes.append(held.cause)
        machine.watch.accept(held.index)

    machine.watch.is_compared, machine.watch.hold = True, accept
    apply_all(machine, log.writer.payloads[-1:])
    machine.close()
    return causes[0] if causes else None


@pytest.mark.parametrize(
    ("steps", "edit", "expected"),
    [
        ([Updates(0, [2], [[1, OLD, 7]])], "", None),
        ([Updates(0, [2], [[1, OLD, 7]])], f"UPDATE {ITEM} SET stock = 5 WHERE id = 1", (ITEM, (1,))),
        ([Updates(0, [2], [[1, OLD, 7]])], f"DELETE FROM {ITEM} WHERE id = 1", (ITEM, (1,))),
        ([Deletes(0, [[1, OLD]])], f"UPDATE {ITEM} SET stock = 5 WHERE id = 1", (ITEM, (1,))),
        ([Inserts(0, [[3, "c", 3]])], f"INSERT INTO {ITEM} VALUES (3, 'x', 1)", (ITEM, None)),
        ([Addition(ITEM, "id = ?", [1], 1, {"stock": 1}, {})], f"DELETE FROM {ITEM} WHERE id = 1", (ITEM, None)),
    ],
)
def test_a_refusal_after_an_edit_by_hand_is_unexplained(replicated_sqlite, steps, edit, expected):
    with replicated_sqlite():
        found = refused(steps, base=4, edit=edit)
        assert (found and found[:2]) == expected


@pytest.mark.parametrize(
    ("steps", "entry"),
    [
        ([Updates(0, [2], [[1, OLD, 7]])], Updates(0, [2], [[1, OLD, 5]])),
        ([Inserts(0, [[3, "c", 3]])], Inserts(0, [[3, "x", 0]])),
        ([Updates(0, [2], [[1, OLD, 7]])], Deletes(0, [[1, OLD]])),
    ],
)
def test_a_refusal_that_an_earlier_entry_explains_is_not_unexplained(replicated_sqlite, steps, entry):
    with replicated_sqlite():
        assert refused(steps, base=4, edit="", entries=[entry]) is None


# Two histories


def history(values: list[int], first: int = 0) -> HashHistory:
    made = HashHistory(first, bytes([values[0]]))
    made.extend([Link(first + n, bytes([v]), b"") for n, v in enumerate(values) if n], first + len(values) - 1)
    return made


@pytest.mark.parametrize(
    ("mine", "theirs", "differing", "expected"),
    [
        (history([1, 2, 3, 4]), history([1, 2, 9, 8]), 3, (2, True)),
        (history([1, 2, 3, 4]), history([1, 7, 9, 8]), 2, (1, True)),
        (history([1, 2, 3, 4]), history([5, 7, 9, 8]), 3, (0, False)),
        (history([3, 4], first=2), history([1, 2, 9, 8]), 3, (2, False)),
        (history([1, 2, 3, 4]), history([9, 8], first=2), 3, (2, False)),
    ],
)
def test_the_first_index_at_which_two_histories_differ_is_found(mine, theirs, differing, expected):
    assert first_difference(mine.value_at, theirs.value_at, differing, mine.first_index) == expected


def test_a_history_remembers_so_much_and_no_more(monkeypatch):
    monkeypatch.setattr(running_hash, "REMEMBERED", 10)
    made = HashHistory(0, EMPTY)
    for index in range(1, 40):
        made.extend([Link(index, bytes([index]), b"")], index)
    assert made.value_at(39) == bytes([39])
    assert made.value_at(30) == bytes([30])
    assert made.first_index >= 20
    assert made.value_at(made.first_index - 1) is None
    assert made.value_at(40) is None


def test_the_page_about_fingerprints_has_the_hashes_of_this_version():
    """docs/internals/fingerprints.md shows these values."""
    page = Path("docs/internals/fingerprints.md").read_text()
    assert all(vector in page for vector in VECTORS.values())
    assert row_hash([1, "a", None, 2.5, b"\x00"]).hex() == VECTORS["row"]
    value = extend(EMPTY, 7, 0, b"\xc0", running_hash.encode_differences({"t": EMPTY[:-1] + b"\x01"}))
    assert value.hex() == VECTORS["value"]
    assert decode_differences(running_hash.encode_differences({"t": b"1"})) == {"t": b"1"}


VECTORS = {"row": "893d697a17bdddf3836a2f4119763786", "value": "69fdbf9ed3aaaec74273a0da76d30032"}


def test_a_short_transaction_that_fails_leaves_nothing_and_releases_the_write_lock(replicated_sqlite):
    with replicated_sqlite():
        machine, log = new_machine("default"), opened()
        apply_all(machine, log.payloads)
        machine.close()
        port = connection.apply_port()

        def failing():
            with port.short_transaction(Mode.TOGETHER) as cursor:
                assert port._transaction.write_lock.held
                cursor.execute("UPDATE raftlog_appliedindex SET applied_index = %s", [77])
                raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            failing()
        assert not port._transaction.write_lock.held
        assert not connection.connection.in_transaction
        assert read_applied(connection).index == 3
        with port.short_transaction(Mode.TOGETHER) as cursor:
            cursor.execute("UPDATE raftlog_appliedindex SET log_time = %s", [77])
        assert (read_applied(connection).index, read_applied(connection).log_time) == (3, 77)
