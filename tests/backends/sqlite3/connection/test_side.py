"""raftlog's own SQLite connections have the project's functions, and what those compute is rebuilt or reported."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest
from django.db import connections
from django.db.backends.signals import connection_created

from raftlog.apply.administration import administration_of
from raftlog.backends.sqlite3.schema.computed import computed_values
from raftlog.exceptions import SnapshotError
from raftlog.operations.divergence.cluster_digest import DIFFERENT, IDENTICAL, difference_lines, sentence
from raftlog.operations.divergence.scan import Scanner
from raftlog.snapshots import make as snapshots
from raftlog.snapshots.unreplicated import count_rows
from tests.backends.comparison import Member, compared
from tests.backends.conftest import ALIAS, make_database
from tests.backends.sqlite3.snapshots import replicated, snapshot_of, stand_at
from tests.operations.divergence.nodes import made

__all__ = ["make_database", "replicated"]  # fixtures

INDEX = "CREATE INDEX by_due ON price (due(net) DESC)"
PARTIAL = "CREATE INDEX dear ON price (net) WHERE due(net) > 10"
STORED = "CREATE TABLE price (id integer PRIMARY KEY, net integer, total AS (due(net)) STORED)"
PLAIN = "CREATE TABLE price (id integer PRIMARY KEY, net integer)"


@pytest.fixture
def release(replicated):
    """The project registers due(), whose results depend on `release.fee` as those of round() do on SQLite's release."""
    release = SimpleNamespace(fee=0)

    def register(connection, **_):
        connection.connection.create_function("due", 1, lambda net: net + release.fee, deterministic=True)
        # Some projects use the global connection, and many tune it.
        connections[connection.alias].connection.create_collation("backwards", lambda a, b: (a < b) - (a > b))
        if type(connection) is not type(replicated.connection):
            connection.cursor().execute("PRAGMA journal_mode = WAL").execute("PRAGMA user_version = 3")

    replicated.log.observers.clear()
    connection_created.connect(register)
    replicated.connection.close()
    yield release
    connection_created.disconnect(register)


def with_prices(database, *statements):
    for sql in (*statements, "INSERT INTO price (id, net) VALUES (1, 10), (2, 20)"):
        database.run(sql)


def problems(database):
    return administration_of(database.connection).check_integrity()[1]


@pytest.mark.parametrize("page_size", [4096, 8192])
def test_a_schema_with_the_projects_functions_is_copied_checked_and_read(replicated, release, tmp_path, page_size):
    replicated.run("CREATE TABLE word (w text COLLATE backwards PRIMARY KEY CHECK (w REGEXP '^[a-z]+$')) WITHOUT ROWID")
    replicated.run("INSERT INTO word VALUES ('a'), ('b')")
    with_prices(replicated, STORED, INDEX)
    assert snapshot_of(replicated, tmp_path / "snapshot").rows["word"] == 2
    snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)

    other = tmp_path / "other.sqlite3"
    with closing(sqlite3.connect(other)) as file:
        file.executescript(f"PRAGMA page_size = {page_size}; PRAGMA journal_mode = WAL")
    replicated.connection.close()
    replicated.connection.settings_dict["NAME"] = str(other)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")

    assert problems(replicated) == []
    assert count_rows(ALIAS, [("main", "word")]) == 2
    with closing(replicated.connection.table_reader()) as reader, reader.snapshot() as snapshot:
        assert [snapshot.key_of("word", image) for image in snapshot.images("word", None, None, 5)] == [["b"], ["a"]]
    assert replicated.run("PRAGMA user_version") == [(0,)]
    assert [*tmp_path.glob("*staged*"), *tmp_path.glob("*scratch*")] == []


@pytest.mark.parametrize("index", [INDEX, PARTIAL])
def test_an_index_from_another_release_is_reported_and_rebuilt_by_a_snapshot(
    replicated, release, tmp_path, monkeypatch, index
):
    with_prices(replicated, PLAIN, index)
    snapshot_of(replicated, tmp_path / "snapshot")
    release.fee = 1
    comparison, _ = made("abc", {}, monkeypatch=monkeypatch)
    comparison.open_reader = replicated.connection.table_reader
    scanner = Scanner(comparison._service, comparison._watch, comparison, None, None)
    assert scanner.scan(rest=9.0)
    assert "an index of price differs from what this host now computes" in scanner.status()["warnings"][0]

    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")

    assert problems(replicated) == []
    assert scanner.scan(rest=9.0)
    assert scanner.status()["warnings"] == []
    assert replicated.run("DELETE FROM price") == 2


@pytest.mark.parametrize("is_restore", [False, True])
def test_a_snapshot_whose_index_cannot_be_rebuilt_leaves_the_old_database(replicated, release, tmp_path, is_restore):
    with_prices(replicated, PLAIN, "CREATE UNIQUE INDEX cheap ON price (due(net) > 15)")
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("UPDATE parent SET name = 'newer'")
    release.fee = 10
    with pytest.raises(SnapshotError, match="cannot rebuild the indexes of price"):
        snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)
    with pytest.raises(SnapshotError, match="cannot rebuild the indexes of price"):
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", move_aside=pytest.fail if is_restore else None)
    assert replicated.run("SELECT name FROM parent") == [("newer",)]


@pytest.mark.parametrize("index_of_others", [50, 51], ids=["same entry", "later entry"])
def test_the_digest_names_generated_values_that_differ(replicated, release, request, index_of_others):
    with_prices(replicated, STORED)
    stand_at(replicated, 50)
    a = Member("a", replicated.connection, request)
    assert compared(a, Member("b", replicated.connection, request))["exit_code"] == IDENTICAL
    stand_at(replicated, index_of_others)
    with closing(sqlite3.connect(replicated.connection.settings_dict["NAME"])) as other, other:
        other.create_function("due", 1, lambda net: net + 1, deterministic=True)
        other.execute("UPDATE price SET net = net WHERE id = 2")

    found = compared(a, *(Member(name, replicated.connection, request) for name in "bc"))

    assert (found["exit_code"], found["identical"]) == (DIFFERENT, ["b", "c"])
    (difference,) = found["differences"]
    assert difference_lines(difference, found["reference"])[1:] == ["  row 2:", "    total: 21 on b, 20 on a"]
    assert "the values computed from them differ on a." in sentence(found)


def test_the_digest_names_an_index_that_the_host_would_compute_differently(replicated, release, request):
    with_prices(replicated, PLAIN, INDEX)
    a, b = (Member(name, replicated.connection, request) for name in "ab")
    release.fee = 1
    found = compared(a, b, Member("c", replicated.connection, request))
    assert [(each["node"], each["table"]) for each in found["differences"]] == [
        ("c", "price (computed)"),
        ("c", "price"),
    ]
    assert "by_due" in difference_lines(found["differences"][1], "a")[1]


def test_expressions_and_conditions_are_read_from_the_text_of_an_index():
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(
            """CREATE TABLE "t(" (a, "desc", v AS (a + 1));
            CREATE INDEX "i,(" ON "t(" (a, substr(a, 1, 2) /* ) */ DESC, "desc" || ',)' -- x
            ) WHERE (a > 1) OR v"""
        )
        assert computed_values(connection, "t(") == {
            "index i,(, part 0": "CASE WHEN (a > 1) OR v THEN 1 END",
            "index i,(, part 2": "CASE WHEN (a > 1) OR v THEN substr(a, 1, 2) END",
            "index i,(, part 3": """CASE WHEN (a > 1) OR v THEN "desc" || ',)' END""",
            "v": '"v"',
        }
