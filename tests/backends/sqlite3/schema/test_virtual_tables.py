"""Each host keeps its own search indexes. They follow the rows, whichever host wrote them (rule: virtual tables)."""

import random
import sqlite3
from contextlib import closing, nullcontext, suppress
from types import SimpleNamespace

import pytest
from django.db import IntegrityError, OperationalError, transaction

from raftlog.apply.metadata.tables import ensure_tables
from raftlog.backends.sqlite3 import snapshot as snapshots
from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.client.effects import Effects
from raftlog.exceptions.database import NotReplicable, TransactionConflict
from raftlog.node.divergence.digest import Digest, PinnedReader
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import contents
from tests.marks import exhaustive
from tests.seeds import seeds

NOTES = """
CREATE TABLE note (id integer PRIMARY KEY AUTOINCREMENT, title text UNIQUE, body text, x real, y real);
CREATE TABLE seen (what text, at text);
"""
# An index of `note`, and how it is filled where it is rebuilt.
OUTSIDE = (
    """
CREATE VIRTUAL TABLE outside USING fts5(title, body, content='note', content_rowid='id');
CREATE TRIGGER outside_i AFTER INSERT ON note BEGIN
    INSERT INTO outside (rowid, title, body) VALUES (new.id, new.title, new.body);
END;
CREATE TRIGGER outside_d AFTER DELETE ON note BEGIN
    INSERT INTO outside (outside, rowid, title, body) VALUES ('delete', old.id, old.title, old.body);
END;
CREATE TRIGGER outside_u AFTER UPDATE ON note BEGIN
    INSERT INTO outside (outside, rowid, title, body) VALUES ('delete', old.id, old.title, old.body);
    INSERT INTO outside (rowid, title, body) VALUES (new.id, new.title, new.body);
END;
""",
    "INSERT INTO outside (outside) VALUES ('rebuild')",
)
INSIDE = (
    """
CREATE VIRTUAL TABLE inside USING fts5(title, body, tokenize='trigram');
CREATE TRIGGER inside_i AFTER INSERT ON note BEGIN
    INSERT INTO seen VALUES ('added ' || new.id, strftime('%f', 'now') || random());
    INSERT INTO inside (rowid, title, body) VALUES (new.id, new.title, new.body);
END;
CREATE TRIGGER inside_d AFTER DELETE ON note BEGIN DELETE FROM inside WHERE rowid = old.id; END;
CREATE TRIGGER inside_u AFTER UPDATE OF id, title, body ON note WHEN old.title IS NOT 'END; BEGIN' BEGIN
    UPDATE seen SET at = strftime('%f', 'now') || random() WHERE what = 'added ' || old.id;
    UPDATE inside SET rowid = new.id, title = new.title, body = new.body WHERE rowid = old.id;
END;
""",
    "INSERT INTO inside (rowid, title, body) SELECT id, title, body FROM note",
)
OLDER = (
    """
CREATE VIRTUAL TABLE older USING fts4(body, content="note");
CREATE TRIGGER older_bu BEFORE UPDATE ON note BEGIN DELETE FROM older WHERE docid = old.rowid; END;
CREATE TRIGGER older_bd BEFORE DELETE ON note BEGIN DELETE FROM older WHERE docid = old.rowid; END;
CREATE TRIGGER older_au AFTER UPDATE ON note BEGIN
    INSERT INTO older (docid, body) VALUES (new.rowid, new.body);
END;
CREATE TRIGGER older_ai AFTER INSERT ON note BEGIN
    INSERT INTO older (docid, body) VALUES (new.rowid, new.body);
END;
""",
    "INSERT INTO older (older) VALUES ('rebuild')",
)
PLACES = (
    """
CREATE VIRTUAL TABLE places USING rtree(id, left, right, bottom, top);
CREATE TRIGGER places_i AFTER INSERT ON note WHEN new.x IS NOT NULL BEGIN
    INSERT INTO places VALUES (new.id, new.x, new.x + 1, new.y, new.y + 1);
END;
CREATE TRIGGER places_d AFTER DELETE ON note BEGIN DELETE FROM places WHERE id = old.id; END;
CREATE TRIGGER places_u AFTER UPDATE ON note BEGIN
    DELETE FROM places WHERE id = old.id;
    INSERT INTO places SELECT new.id, new.x, new.x + 1, new.y, new.y + 1 WHERE new.x IS NOT NULL;
END;
""",
    "INSERT INTO places SELECT id, x, x + 1, y, y + 1 FROM note WHERE x IS NOT NULL",
)
INDEXES = {"outside": OUTSIDE, "inside": INSIDE, "older": OLDER, "places": PLACES}
WORDS = ("tea", "coffee", "naïve ☕", "hot milk", "END; BEGIN", "", None, "it's 100%")


@pytest.fixture
def cluster(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 2)) as made:
        made.hosts[0].script(NOTES)
        yield made


def rebuilt(name: str, rows: list[tuple]) -> list:
    """The answers of an index that is filled from the rows of `note` at once."""
    statements, fill = INDEXES[name]
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as raw:
        raw.executescript(NOTES)
        raw.execute(statements.partition(";")[0])
        raw.executemany("INSERT INTO note VALUES (?, ?, ?, ?, ?)", rows)
        raw.execute(fill)
        return sorted(read_virtual_table(raw.execute, Schema(raw).virtual_tables, name), key=repr)


def check(cluster, names) -> None:
    """All hosts are in sync, each index passes the check of its module, and equals one that is rebuilt."""
    cluster.assert_equal()
    raw = cluster.hosts[1].raw
    found = contents(raw)
    for name in names:
        if name == "places":
            assert raw.execute("SELECT rtreecheck('places')").fetchone() == ("ok",)
        else:
            raw.execute(f"INSERT INTO {name} ({name}) VALUES ('integrity-check')")
        assert found[name] == rebuilt(name, raw.execute("SELECT * FROM note").fetchall()), name


class Writer:
    """Changes rows of `note` at random."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def note(self) -> tuple:
        rng = self.rng
        title = f"{rng.choice(WORDS)} {rng.randrange(30)}"
        return title, rng.choice(WORDS), rng.choice((None, rng.randrange(9))), rng.randrange(9)

    def change(self, host) -> None:
        rng, key = self.rng, self.rng.randrange(1, 40)
        into = "INTO note (title, body, x, y) VALUES (%s, %s, %s, %s)"
        statements = (
            (f"INSERT {into}", self.note()),
            (f"INSERT {into}", self.note()),
            (f"INSERT OR IGNORE {into}", self.note()),
            (f"REPLACE {into}", self.note()),
            (f"INSERT {into} ON CONFLICT (title) DO UPDATE SET body = excluded.body", self.note()),
            ("UPDATE note SET body = %s, x = x + 1 WHERE id %% 3 = %s", (rng.choice(WORDS), key % 3)),
            ("UPDATE note SET title = %s WHERE id = %s", (self.note()[0], key)),
            ("UPDATE note SET id = id + 100 WHERE id = %s", (key,)),
            ("UPDATE note SET body = body", ()),
            ("DELETE FROM note WHERE id = %s", (key,)),
        )
        sql, parameters = rng.choice(statements)
        # The indexes have DELETE triggers.
        with pytest.raises(NotReplicable, match="upsert") if sql.startswith("REPLACE") else nullcontext():
            host.run(sql, *parameters)

    def work(self, host, other, depth: int = 0) -> None:
        """A transaction with savepoints, some of which are rolled back. The other host may write meanwhile."""
        with transaction.atomic(host.name):
            for _ in range(self.rng.randrange(1, 5)):
                if depth < 2 and self.rng.random() < 0.3:
                    with suppress(IntegrityError):
                        self.work(host, other, depth + 1)
                else:
                    self.change(host)
                if not depth and self.rng.random() < 0.2 and not host.holds_locks:
                    other.catch_up()
            if depth and self.rng.random() < 0.4:
                transaction.set_rollback(True, using=host.name)


@pytest.mark.seeds
@pytest.mark.parametrize("seed", [*seeds(4), *exhaustive(*seeds(36, first=4))])
def test_each_index_equals_one_rebuilt_after_random_changes_on_two_hosts(cluster, seed):
    one, other = cluster.hosts
    for statements, _ in INDEXES.values():
        one.script(statements)
    other.catch_up()
    writer = Writer(seed)
    for _ in range(40):
        host, another = writer.rng.sample((one, other), 2)
        if writer.rng.random() < 0.7:
            host.catch_up()
        with suppress(IntegrityError, TransactionConflict):
            writer.work(host, another)
    assert sum(not apply_result.kind for apply_result in one.apply_results) > 20
    check(cluster, INDEXES)


def found(host, word="tea") -> list[int]:
    return [key for (key,) in host.run("SELECT rowid FROM inside WHERE inside MATCH %s ORDER BY rowid", word)]


def add(host, body="tea", title=None) -> None:
    host.run("INSERT INTO note (title, body) VALUES (%s, %s)", title, body)


@pytest.fixture
def indexed(cluster):
    cluster.hosts[0].script(INSIDE[0])
    cluster.assert_equal()
    return cluster


def test_new_rows_of_two_hosts_do_not_conflict(cluster):
    cluster.hosts[0].script(OUTSIDE[0])
    cluster.assert_equal()
    for host in cluster.hosts:  # neither has applied the row of the other
        with Effects(), transaction.atomic(host.name):
            host.run("INSERT INTO note (id, body) VALUES (%s, 'tea')", *host.connection.automatic_keys("note", 1))
    check(cluster, ["outside"])


def test_a_transaction_that_conflicts_leaves_nothing_in_the_index(indexed):
    one, other = indexed.hosts
    add(one, title="a")
    with pytest.raises(TransactionConflict), transaction.atomic(other.name):
        add(other, "hot tea", title="a")
    assert found(one) == found(other) == [1]
    check(indexed, ["inside"])


def test_the_applications_own_statements_are_replicated_in_order_with_the_rows(indexed):
    one, other = indexed.hosts
    one.script("CREATE VIRTUAL TABLE own USING fts5(body)")
    with transaction.atomic(one.name):
        add(one, "tea")
        one.run("INSERT INTO own (rowid, body) SELECT id, body FROM note")
        one.run("UPDATE note SET body = 'coffee'")
        with suppress(ValueError), transaction.atomic(one.name):
            one.run("DELETE FROM own")
            raise ValueError
        with one.connection.cursor() as cursor:
            cursor.executemany("INSERT INTO own (rowid, body) VALUES (%s, %s)", [(7, "hot tea"), (8, "milk")])
    one.run("INSERT INTO own (own) VALUES ('optimize')")
    other.catch_up()
    assert other.run("SELECT rowid, body FROM own WHERE own MATCH 'tea' ORDER BY rowid") == [(1, "tea"), (7, "hot tea")]
    check(indexed, ["inside"])
    with pytest.raises(IntegrityError):
        other.run("INSERT INTO own (rowid, body) VALUES (7, 'again')")
    indexed.assert_equal()


def test_a_search_that_a_transaction_relies_on_is_certified(indexed):
    one, other = indexed.hosts
    with pytest.raises(TransactionConflict), transaction.atomic(one.name):  # noqa: PT012
        if not found(one):
            add(other)
            one.run("INSERT INTO seen VALUES ('none had tea', '')")
    indexed.assert_equal()


def test_an_update_that_changes_nothing_fills_a_new_index(cluster):
    one = cluster.hosts[0]
    add(one)
    one.script(OUTSIDE[0])
    one.run("INSERT INTO outside (outside) VALUES ('delete-all')")
    one.script("DROP TRIGGER outside_u; CREATE TRIGGER outside_u AFTER UPDATE OF body ON note BEGIN "
               "INSERT INTO outside (rowid, title, body) VALUES (new.id, new.title, new.body); END")  # fmt: skip
    one.run("UPDATE note SET body = body")
    check(cluster, ["outside"])


def test_an_index_survives_a_pause_of_its_transaction(cluster):
    one, other = cluster.hosts
    one.script(OUTSIDE[0])
    other.catch_up()
    with transaction.atomic(one.name):
        add(one)
        one.connection.local_transaction.pause()
        other.run("INSERT INTO seen VALUES (1, 2)")
        one.catch_up()
        assert one.run("SELECT rowid FROM outside WHERE outside MATCH 'tea'") == [(1,)]
    check(cluster, ["outside"])


def test_a_savepoint_of_before_a_pause_lets_no_trigger_fire_twice(indexed):
    one = indexed.hosts[0]
    with transaction.atomic(one.name):
        add(one)
        with transaction.atomic(one.name):
            one.connection.local_transaction.pause()
            transaction.set_rollback(True, using=one.name)
        add(one)
        assert found(one) == [1, 2]
    check(indexed, ["inside"])


OWN = "CREATE VIRTUAL TABLE own USING fts5(body);"
# Name -> a schema, and statements that run after `note` has got three rows.
PROGRAMS = {
    "a trigger spells its table otherwise": (
        "CREATE TRIGGER t AFTER INSERT ON NOTE BEGIN INSERT INTO OWN VALUES (new.body); "
        "INSERT INTO seen VALUES (1, 2); END",
        [],
    ),
    "a name has letters without a capital": (
        "CREATE VIRTUAL TABLE Größe USING fts5(body)",
        ["INSERT INTO Größe VALUES ('tea')"],
    ),
    "a trigger reads rows that change again": (
        "CREATE TRIGGER t AFTER UPDATE ON note BEGIN INSERT INTO own SELECT group_concat(body) FROM note; END",
        ["UPDATE note SET body = body || 'x'", "UPDATE note SET body = body || 'y'"],
    ),
    "a watched column is set to the value that it has": (
        "CREATE TRIGGER t AFTER UPDATE OF y, Title ON note BEGIN INSERT INTO own VALUES (new.body); END",
        ["UPDATE note SET x = 1", "UPDATE note SET x = x", "UPDATE note SET title = title, body = 'new' WHERE id = 1"],
    ),
    "many triggers fire for one row": (
        "".join(
            f"CREATE TRIGGER t{n} AFTER INSERT ON note BEGIN INSERT INTO own VALUES ({n}); DELETE FROM seen; END;"
            for n in range(15)
        ),
        [],
    ),
    "a pragma decides": (
        "",
        ["PRAGMA case_sensitive_like = ON", "INSERT INTO own SELECT body FROM note WHERE body LIKE 'tea'"],
    ),
    "an index is renamed": (OUTSIDE[0], ["ALTER TABLE outside RENAME TO renamed", "INSERT INTO note (id) VALUES (9)"]),
    "an ordinary table takes the name": ("", ["DROP TABLE own", "CREATE TABLE own (a)", "INSERT INTO own VALUES (1)"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.parametrize("name", PROGRAMS)
def test_each_host_ends_with_the_tables_of_plain_sqlite(cluster, name, is_atomic):
    one, other = cluster.hosts
    schema, statements = PROGRAMS[name]
    statements = ["INSERT INTO note (id, body) VALUES (1, 'tea'), (2, 'milk'), (3, 'Tea')", *statements]
    one.script(OWN + schema)
    with transaction.atomic(one.name) if is_atomic else nullcontext():
        for sql in statements:
            one.run(sql)
    cluster.assert_equal()
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(";".join([NOTES, OWN, schema, *statements]))
        expected = {table: rows for table, rows in contents(plain).items() if table}
    assert {table: rows for table, rows in contents(other.raw).items() if table in expected} == expected


def test_two_hosts_never_get_the_same_rowid(cluster):
    one, other = cluster.hosts
    one.script(OWN)
    other.catch_up()
    rowids = []
    for host in cluster.hosts:  # neither has applied the row of the other
        with host.connection.cursor() as cursor:
            cursor.execute("INSERT INTO own VALUES (%s)", [host.name])
            rowids.append((cursor.lastrowid, host.name))
    assert other.run("SELECT rowid, body FROM own") == rowids


@pytest.mark.parametrize(
    "statement",
    [
        ["INSERT INTO own SELECT * FROM outer_view"],
        ['INSERT INTO own VALUES ("random"())'],
        ["INSERT INTO own VALUES (datetime(%s))", "now"],
        ["INSERT INTO own VALUES (datetime(%s))", memoryview(b"now")],
        ["INSERT INTO own VALUES (datetime(0, 'unixepoch', 'localtime'))"],
        ["CREATE TRIGGER t AFTER INSERT ON note WHEN random() > 0 BEGIN INSERT INTO own VALUES (1); END"],
        ["CREATE TRIGGER t AFTER INSERT ON note BEGIN INSERT INTO own SELECT * FROM outer_view; END"],
    ],
)
def test_nondeterministic_functions_are_refused_in_any_position(cluster, statement):
    one = cluster.hosts[0]
    one.script(f"{OWN} CREATE VIEW dice AS SELECT random(); CREATE VIEW outer_view AS SELECT * FROM dice")
    with pytest.raises(NotReplicable, match=r"random|datetime"):
        one.run(*statement)
    cluster.assert_equal()


def test_a_search_on_a_new_connection_opens_an_index_that_writes_as_it_opens(cluster):
    one, other = cluster.hosts
    other.run("SELECT 1")
    one.script(PLACES[0])
    one.run("INSERT INTO note (x, y) VALUES (1, 1)")
    other.catch_up()
    assert other.run("SELECT id FROM places WHERE left < 2") == [(1,)]


@pytest.mark.parametrize(
    ("statements", "words"),
    [
        (
            "INSERT INTO seen VALUES (1, 1); INSERT INTO inside (rowid) VALUES (last_insert_rowid());",
            "last_insert_rowid",
        ),
        ("INSERT INTO inside (body) VALUES (datetime('NOW'));", "datetime"),
        *exhaustive(
            ("INSERT INTO inside (body) SELECT CURRENT_TIMESTAMP;", "current_timestamp"),
            ("INSERT INTO inside (body) VALUES (strftime('%s'));", "strftime"),
            ("INSERT INTO seen VALUES (1, 1); INSERT INTO inside (body) SELECT at FROM seen;", "reads seen"),
        ),
    ],
)
def test_a_trigger_that_other_hosts_cannot_follow_is_refused(indexed, statements, words):
    one = indexed.hosts[0]
    with pytest.raises(NotReplicable, match=f"trigger 'more' of note fills inside, and .*{words}"):
        one.run(f"CREATE TRIGGER more AFTER INSERT ON note BEGIN {statements} END")
    add(one)
    check(indexed, ["inside"])


def test_nobody_writes_past_the_module_or_lets_each_host_compute(indexed):
    one = indexed.hosts[0]
    with pytest.raises(OperationalError, match="inside_data may not be modified"):
        one.run("DELETE FROM inside_data")
    with pytest.raises(NotReplicable, match="random in a statement on inside"):
        one.run("INSERT INTO inside (body) VALUES (random())")
    one.run("INSERT INTO inside (rowid, body) VALUES (500, 'now, changes')")
    one.run("DELETE FROM inside WHERE rowid = 500")
    with pytest.raises(OperationalError, match="no such module: unheard_of"):
        one.run("CREATE VIRTUAL TABLE more USING unheard_of(body)")
    check(indexed, ["inside"])


@pytest.fixture
def replicated(indexed):
    for host in indexed.hosts:
        with host.connection.applying():
            ensure_tables(host.name)
    return indexed


def test_a_digest_names_an_index_that_somebody_has_edited(replicated):
    one, other = replicated.hosts
    add(one)
    other.catch_up()
    other.raw.execute("INSERT INTO inside (body) VALUES ('tea by hand')")
    found = [digest_of(host) for host in replicated.hosts]
    assert {name for name in found[0] if found[0][name] != found[1][name]} == {"inside"}
    assert all(table.kept == table.sum for name, table in found[1].items() if not name.startswith("raftlog"))


def digest_of(host) -> dict:
    digest = Digest(PinnedReader(host.connection.table_reader()), [], "")
    digest._hash()
    digest._reader.close()
    return digest.found


def test_an_index_comes_with_a_snapshot_and_open_connections_search_the_new_one(replicated, tmp_path):
    one, other = replicated.hosts
    add(other, "coffee")
    add(one, "hot tea")
    assert found(other, "coffee") == [1]
    rows, _ = snapshots.make(one.name, tmp_path / "snapshot", lambda position: None, lambda done, total: None)
    assert (rows["note"], rows.get("inside"), rows.get("inside_data")) == (2, None, None)
    with closing(sqlite3.connect(tmp_path / "snapshot")) as raw:
        raw.execute("INSERT INTO inside (rowid, body) VALUES (9, 'tea of another time')")
        raw.commit()
    header = SimpleNamespace(database_bytes=(tmp_path / "snapshot").stat().st_size)
    snapshots.install(other.name, tmp_path / "snapshot", header, lambda done, total: None)
    assert found(other) == [2, 9]
