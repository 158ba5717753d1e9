"""Rows that differ between two databases are found at any index.

An entry that this database refuses is held: it waits until the majority's result is known.
"""

import threading

import pytest
from django.db import connection

from raftlog.apply.metadata.tables import read_diverged
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.results import ApplyStatus, decode_apply_result
from raftlog.apply.transactions.write_set import Inserts, Updates, row_hash
from raftlog.exceptions import ApplyStopped
from raftlog.operations.divergence import differences
from raftlog.operations.divergence.differences import asking, remainders, row_difference, row_differences
from raftlog.operations.divergence.secrets import hide
from tests.apply.conftest import replicated_sqlite
from tests.apply.log import apply_all, batch
from tests.apply.machines import new_machine
from tests.apply.metadata.item_log import ITEM, OLD, Log, raw
from tests.operations.divergence.databases import Database
from tests.waiting import wait_until

__all__ = ["replicated_sqlite"]  # the fixture


@pytest.fixture
def two(tmp_path, monkeypatch):
    monkeypatch.setattr(differences, "CHUNK", 8)
    databases = [Database(tmp_path / f"{name}.sqlite3") for name in "ab"]
    for database in databases:
        database.apply("t", [[n, f"v{n}"] for n in range(50)])
        database.apply("pair", [[n % 5, f"y{n}", bytes([n])] for n in range(50)])
        database.apply("plain", [[n, n / 2] for n in range(1, 30)])
    yield databases
    for database in databases:
        database.close()


def compare(here, there, table):
    return row_differences(asking(here.reader), there.ask, table)


def tables_at_fault(database):
    return [name for name, _, found in remainders(database.reader, lambda: None) if found.is_edit]


def test_equal_databases_have_no_differences(two):
    here, there = two
    assert [compare(here, there, table) for table in ("t", "pair", "plain")] == [[], [], []]
    assert tables_at_fault(here) == tables_at_fault(there) == []


@pytest.mark.parametrize(
    ("table", "sql", "key", "here_value", "there_value"),
    [
        ("t", "UPDATE t SET v = 'x' WHERE id = 17", [17], {"id": 17, "v": "x"}, {"id": 17, "v": "v17"}),
        ("t", "DELETE FROM t WHERE id = 49", [49], None, {"id": 49, "v": "v49"}),
        ("t", "INSERT INTO t VALUES (99, 'new')", [99], {"id": 99, "v": "new"}, None),
        ("t", "INSERT INTO t VALUES (-1, 'new')", [-1], {"id": -1, "v": "new"}, None),
        ("t", "UPDATE t SET v = x'7631' WHERE id = 1", [1], {"id": 1, "v": b"v1"}, {"id": 1, "v": "v1"}),
        (
            "pair",
            "UPDATE pair SET v = NULL WHERE y = 'y8'",
            [3, "y8"],
            {"x": 3, "y": "y8", "v": None},
            {"x": 3, "y": "y8", "v": b"\x08"},
        ),
        ("plain", "UPDATE plain SET v = 0 WHERE rowid = 9", [9], {"rowid": 9, "v": 0}, {"rowid": 9, "v": 4.5}),
    ],
)
def test_a_row_that_differs_is_named_with_both_values(two, table, sql, key, here_value, there_value):
    here, there = two
    here.raw.execute(sql)
    (found,) = compare(here, there, table)
    assert (found.table, found.key, found.here, found.there) == (table, key, here_value, there_value)
    (mirrored,) = compare(there, here, table)
    assert (mirrored.here, mirrored.there) == (there_value, here_value)
    assert (tables_at_fault(here), tables_at_fault(there)) == ([table], [])


def test_rows_that_a_node_has_yet_to_write_do_not_count_as_different(two):
    here, there = two
    there.apply("t", [[10, row_hash((10, "v10")), "moved"], [11, row_hash((11, "v11")), "moved"]], updates=True)
    there.apply("t", [[1000 + n, "more"] for n in range(30)])
    assert compare(here, there, "t") == compare(there, here, "t") == []
    here.raw.execute("UPDATE t SET v = 'by hand' WHERE id = 12")
    assert [row.key for row in compare(here, there, "t")] == [[12]]
    # Both databases have changed the row. The difference is certain only when both are at one index.
    here.raw.execute("UPDATE t SET v = 'by hand' WHERE id = 10")
    assert row_difference(here.ask, there.ask, "t", [10]) is None
    for _ in range(2):
        here.apply("plain", [[1000 + here.index, 1]])
    assert row_difference(here.ask, there.ask, "t", [10]).here == {"id": 10, "v": "by hand"}


def test_a_table_that_is_gone_or_new_is_at_fault(two):
    here, there = two
    here.raw.execute("DROP TABLE t")
    here.raw.execute("CREATE TABLE other (id integer PRIMARY KEY)")
    here.raw.execute("INSERT INTO other VALUES (1)")
    assert tables_at_fault(here) == ["other", "t"]
    assert len(compare(here, there, "t")) == differences.MAX_ROWS


# An entry that is held


@pytest.fixture
def held(replicated_sqlite):
    """A thread applies entry 5, which updates a row that was edited by hand before."""
    with replicated_sqlite():
        machine, log = new_machine("default"), Log()
        machine.watch.is_compared = True
        log.transaction(Inserts(0, [[1, "a", 1], [2, "b", 2]]), base=3)
        log.transaction(Updates(0, [2], [[1, OLD, 7]]), base=4)
        apply_all(machine, log.writer.payloads[:4])
        machine.close()  # only this thread can use the connection
        other = raw()
        other.execute(f"UPDATE {ITEM} SET stock = 5 WHERE id = 1")
        other.close()
        yield Held(machine, log.writer.payloads[4:])


class Held:
    """A thread that applies these payloads. It waits as soon as entry 5 is held."""

    def __init__(self, machine, payloads):
        self.machine = machine
        self.outcomes, self.error = [], None  # of apply(): the thread sets them, and the test reads them after join()
        self.thread = threading.Thread(target=self._apply, args=(payloads,))
        self.thread.start()
        assert wait_until(lambda: machine.watch.held).index == 5

    def _apply(self, payloads):
        try:
            self.outcomes = self.machine.apply(batch(payloads, 5))
        except ApplyStopped as error:
            self.error = error
        finally:
            self.machine.close()

    def join(self):
        self.thread.join(10)
        assert not self.thread.is_alive()


def test_a_refused_entry_is_a_conflict_if_the_majority_refused_it_too(held):
    watch = held.machine.watch
    assert (watch.held.cause.table, watch.held.cause.key) == (ITEM, (1,))
    tentative = watch.value_at(5)
    assert held.machine.last_applied == 4
    assert not held.machine.healthy
    watch.accept(5)
    held.join()
    assert decode_apply_result(held.outcomes[0].result).kind is ApplyStatus.CONFLICT
    assert watch.value_at(5) == tentative == watch.history.value_at(5)
    assert watch.held is None
    assert held.machine.healthy


def test_a_node_that_has_diverged_applies_nothing_more(held):
    held.machine.watch.diverge(held.machine.watch.history, "as the test says")
    assert wait_until(lambda: read_diverged(connection)) == "as the test says"
    assert held.machine.last_applied == 4
    held.machine.stop()
    held.join()
    assert str(held.error) == "as the test says"
    assert new_machine("default").watch.diverged == "as the test says"


def test_a_node_that_stops_has_not_applied_the_held_entry(held):
    held.machine.stop()
    held.join()
    assert "entry 5 was held" in str(held.error)
    assert held.machine.last_applied == 4


def test_another_connections_commit_is_noticed(replicated_sqlite):
    with replicated_sqlite():
        machine, log = new_machine("default"), Log()
        log.transaction(Inserts(0, [[1, "a", 1]]), base=3)
        apply_all(machine, log.writer.payloads)
        machine.notice_other_writers()  # the first check on a connection has nothing to compare with
        before = machine.watch.changes
        machine.notice_other_writers()
        assert machine.watch.changes == before
        other = raw()
        other.execute(f"UPDATE {ITEM} SET stock = 5 WHERE id = 1")
        other.close()
        machine.notice_other_writers()
        assert machine.watch.changes == before + 1
        assert machine.watch.take_changed_at() == 4
        machine.close()


def test_a_key_is_hidden_if_its_column_has_a_secret_name(two):
    a, b = two
    for database in two:
        database.raw.execute("CREATE TABLE invite (token text, team integer, PRIMARY KEY (team, token)) WITHOUT ROWID")
    b.raw.execute("INSERT INTO invite VALUES ('sesame', 7)")
    for here, there in ((a, b), (b, a)):
        [found] = row_differences(here.ask, there.ask, "invite")
        assert found.key == [7, hide("sesame")]


def test_large_rows_are_summed_a_few_at_a_time(tmp_path, monkeypatch):
    monkeypatch.setattr(differences, "CHUNK_BYTES", 5_000)
    database, chunks = Database(tmp_path / "db"), []
    rows = [[key, "x" * 1_000] for key in range(20)]
    database.apply("t", rows)
    assert differences.sum_rows(database.reader.snapshot, "t", on_chunk=chunks.append) == (20, sum_of(rows))
    assert chunks == [8, 5, 5, 2]
    database.close()


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("UPDATE t SET v = 'sesame' WHERE id = 17", "row 17 of table t differs in v"),
        ("INSERT INTO t VALUES (99, 'sesame')", "row 99 of table t is missing there"),
        ("INSERT INTO pair VALUES (1, 'sesame', NULL)", "row [1, '…'] of table pair is missing there"),
    ],
)
def test_a_divergence_names_rows_and_columns_but_no_value(two, sql, expected):
    """Its text and its fields go into the status, the node's log and the errors of every request."""
    here, there = two
    here.raw.execute(sql)
    diagnoser = differences.Diagnoser("a", None, here.reader, lambda peer, *ask: there.ask(*ask), ["b"], None, bool)
    divergence = diagnoser.changed_by_hand("pair" if "pair" in sql else "t", 1)
    assert str(divergence).endswith(expected)
    assert "sesame" not in repr(divergence)
