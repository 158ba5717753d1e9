"""Large statements, large transactions and schema changes on large tables, with the thresholds set low."""

import contextlib
import threading
import tracemalloc

import pytest
from django.db import IntegrityError, OperationalError, models, transaction
from django.db.models import Count, Exists, F, OuterRef, Subquery
from django.db.models.functions import Concat, Now, Random, Upper

from raftlog.apply.metadata.changes import TABLE, Group
from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import HAS_REPLAYS, decode_write_set
from raftlog.exceptions.database import TransactionConflict, TransactionTooLarge
from tests.backends import cluster as sqlite
from tests.backends import postgresql
from tests.backends.conftest import Database
from tests.backends.postgresql import roll_back_prepared
from tests.backends.sizes import low_thresholds
from tests.marks import LONG_POSTGRESQL

pytestmark = pytest.mark.slow

ROWS = 12


class Crash(BaseException):
    """Stands for the end of a process, which no code handles."""


class Owner(models.Model):
    name = models.CharField(max_length=20)
    total = models.IntegerField(default=0)

    class Meta:
        app_label = "tests_backends_large"
        db_table = "owner"

    def __str__(self):
        return self.name


class Thing(models.Model):
    owner = models.ForeignKey(Owner, models.DO_NOTHING)
    place = models.IntegerField(unique=True)
    text = models.TextField(default="")
    weight = models.FloatField(default=0)
    seen = models.DateTimeField(null=True)

    class Meta:
        app_label = "tests_backends_large"
        db_table = "thing"

    def __str__(self):
        return self.text


@pytest.fixture(scope="module", params=["sqlite", LONG_POSTGRESQL])
def hosts(request, django_db_blocker, tmp_path_factory):
    with django_db_blocker.unblock():
        is_sqlite = request.param == "sqlite"
        made = (
            sqlite.SQLiteBackendCluster(tmp_path_factory.mktemp("large"), 2)
            if is_sqlite
            else postgresql.PostgreSQLBackendCluster(2)
        )
        with contextlib.closing(made):
            made.is_sqlite = is_sqlite
            yield made


@pytest.fixture
def cluster(hosts):
    """Two hosts with three owners and their things. Only `things` and `owners` have the low thresholds."""
    one = hosts.one = hosts.hosts[0]
    hosts.other = hosts.hosts[1]
    with one.connection.schema_editor() as editor:
        editor.create_model(Owner)
        editor.create_model(Thing)
    hosts.owners, hosts.things = Owner.objects.using(one.name), Thing.objects.using(one.name)
    hosts.owners.bulk_create(Owner(pk=n, name=f"owner {n}") for n in (1, 2, 3))
    hosts.things.bulk_create(Thing(pk=n, owner_id=1 + n % 3, place=n, text=f"t{n}") for n in range(1, ROWS + 1))
    hosts.other.catch_up()
    with low_thresholds(FRAGMENT_BYTES=2_000):
        yield hosts
    hosts.assert_equal()
    for table in ("copy", "thing", "owner"):
        one.run(f"DROP TABLE IF EXISTS {table}")
    hosts.assert_equal()


def applier_of(host):
    return getattr(host, "replica", host).applier


def was_replayed(cluster):
    return bool(decode_write_set(cluster.entries[-1]).flags & HAS_REPLAYS)


def stored_fragments(host):
    return applier_of(host).cursor.execute("SELECT count(*) FROM raftlog_fragments").fetchone()[0]


# Large statements

OWN = Owner.objects.filter(pk=OuterRef("owner_id"))
THINGS = Thing.objects.filter(owner_id=OuterRef("pk"))
REPLAYED = {
    "constant": lambda things, owners: things.update(text="it's 100 %"),
    "expression": lambda things, owners: things.update(text=Concat(Upper("text"), "text"), weight=F("weight") + 0.1),
    "clock": lambda things, owners: things.update(seen=Now()),
    "join": lambda things, owners: things.filter(owner__name__startswith="owner").update(weight=1),
    "exists": lambda things, owners: things.filter(Exists(OWN)).update(weight=1),
    "by key": lambda things, owners: things.update(text=Subquery(OWN.values("name")[:1])),
    "count": lambda things, owners: (
        owners.update(total=Subquery(THINGS.values("owner_id").annotate(n=Count("pk")).values("n"))) * 4
    ),
    "reference": lambda things, owners: things.update(owner_id=2),
    "delete": lambda things, owners: things.filter(place__gt=0).delete()[0],
}
CAPTURED = {
    "random": lambda things, owners: things.update(weight=Random()),
    "unique": lambda things, owners: things.update(place=F("place") + 100),
    "any row": lambda things, owners: things.update(text=Subquery(Owner.objects.values("name")[:1])),
    "some rows": lambda things, owners: things.filter(pk__in=Thing.objects.values("pk")[:6]).update(weight=1) * 2,
}


@pytest.mark.parametrize("name", [*REPLAYED, *CAPTURED])
def test_a_large_statement_is_replicated_as_sql_only_if_its_result_is_certain(cluster, name):
    assert (REPLAYED | CAPTURED)[name](cluster.things, cluster.owners) == ROWS
    assert was_replayed(cluster) == (name in REPLAYED)


def test_a_statement_below_the_threshold_is_replicated_as_rows(cluster):
    with low_thresholds(LARGE_ROWS=ROWS):
        cluster.things.update(text="all")
    assert not was_replayed(cluster)


def test_rows_are_copied_with_the_keys_that_the_origin_gave_them(cluster):
    key = "integer PRIMARY KEY AUTOINCREMENT" if cluster.is_sqlite else "serial PRIMARY KEY"
    cluster.one.run(f"CREATE TABLE copy (id {key}, text text)")
    assert cluster.one.run("INSERT INTO copy (id, text) SELECT id, text FROM thing") == ROWS
    assert was_replayed(cluster)
    if not cluster.is_sqlite:  # explicit keys do not move a sequence
        cluster.one.run("SELECT setval('copy_id_seq', %s)", ROWS)
    assert cluster.one.run("INSERT INTO copy (text) SELECT text FROM thing") == ROWS
    assert was_replayed(cluster) == cluster.is_sqlite  # PostgreSQL's sequences differ between hosts
    assert cluster.one.run("SELECT max(id) FROM copy") == [(2 * ROWS,)]


def test_the_cursor_of_a_large_statement_has_the_usual_result(cluster):
    cluster.one.run("CREATE TABLE copy (id integer PRIMARY KEY)")
    with cluster.one.connection.cursor() as cursor:
        cursor.execute("INSERT INTO copy (id) SELECT id FROM thing ORDER BY id; -- all of them")
        assert (cursor.rowcount, cursor.description) == (ROWS, None)
        assert not cluster.is_sqlite or cursor.lastrowid == ROWS
    assert was_replayed(cluster)


def test_rows_and_savepoints_around_a_large_statement_keep_their_order(cluster):
    things, name = cluster.things, cluster.one.name
    with transaction.atomic(name):
        things.filter(pk=1).update(weight=5)
        with contextlib.suppress(ZeroDivisionError), transaction.atomic(name):
            things.update(weight=-1)
            raise ZeroDivisionError
        things.update(weight=F("weight") + 1)
        things.filter(pk=2).update(weight=F("weight") * 10)
    assert list(things.order_by("pk").values_list("weight", flat=True)[:3]) == [6, 10, 1]


@pytest.mark.parametrize("sql", ["UPDATE thing SET owner_id = 9", "DELETE FROM owner WHERE total = 0"])
def test_a_large_statement_cannot_break_a_foreign_key(cluster, sql):
    entries = len(cluster.entries)
    with pytest.raises(IntegrityError):
        cluster.one.run(sql)
    assert len(cluster.entries) == entries
    with transaction.atomic(cluster.one.name):  # the key is checked only at the end
        cluster.one.run(sql)
        cluster.one.run("DELETE FROM thing WHERE place > 0")
    assert was_replayed(cluster)


def test_the_triggers_of_a_large_statement_fire_once(cluster):
    add = "UPDATE owner SET total = total + 1 WHERE id = NEW.owner_id;"
    if cluster.is_sqlite:
        cluster.one.run(f"CREATE TRIGGER counts AFTER UPDATE ON thing BEGIN {add} END")
    else:
        body = f"RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {add} RETURN NULL; END'"
        cluster.one.run(f"CREATE OR REPLACE FUNCTION counts() {body}")
        cluster.one.run("CREATE TRIGGER counts AFTER UPDATE ON thing FOR EACH ROW EXECUTE FUNCTION counts()")
    assert cluster.things.update(weight=1) == ROWS
    assert list(cluster.owners.values_list("total", flat=True)) == [ROWS // 3] * 3


def test_the_change_feed_names_the_table_of_a_large_statement(cluster):
    cluster.things.update(weight=1)
    assert cluster.one.last_report.changes == [Group(TABLE, "thing", [], [])]


@pytest.mark.parametrize(
    "write", ["UPDATE owner SET name = 'other' WHERE id = 1", "DELETE FROM thing WHERE id = 1"], ids=["read", "written"]
)
def test_a_large_statement_conflicts_with_a_write_to_any_of_its_tables(cluster, write):
    """On SQLite these hosts take no locks, as if the leader had lost them."""
    cluster.other.run(write)
    if cluster.one.connection.vendor == "postgresql":  # it runs on the primary, which has that write
        assert cluster.things.filter(owner__name__startswith="owner").update(weight=1) < ROWS
        return
    with pytest.raises(TransactionConflict), transaction.atomic(cluster.one.name):
        cluster.things.filter(owner__name__startswith="owner").update(weight=1)
    assert not cluster.things.filter(weight=1).exists()


def test_a_host_whose_rows_differ_rejects_a_large_statement(cluster):
    cluster.things.update(weight=F("weight") + 1)
    applier = applier_of(cluster.other)
    write_set = decode_write_set(cluster.entries[-1])
    with contextlib.suppress(ZeroDivisionError), applier.transaction_for(write_set):
        applier.cursor.execute("UPDATE thing SET weight = 7 WHERE id = 3")
        report = applier.apply(len(cluster.entries), write_set)
        assert report.result.kind is ApplyStatus.CONFLICT
        assert report.unexplained.table == "thing"
        raise ZeroDivisionError
    applier.versions.forget()


@pytest.mark.parametrize(
    ("sql", "parameters", "is_proved_by_keys"),
    [
        ("UPDATE thing SET text = %s, seen = NULL, weight = 1", ["?"], True),
        ("UPDATE thing SET text = '?', weight = %s WHERE place > %s AND text LIKE %s; -- all", [2, 0, "t%"], True),
        ("DELETE FROM thing WHERE place > %s", [0], True),
        ("UPDATE thing SET weight = 1 + place", [], False),
        ("UPDATE thing SET weight = 1, text = place", [], False),
        ("UPDATE thing SET weight = ?2 WHERE place > ?1", [0, 2], False),
        ("UPDATE thing AS other SET weight = 1 WHERE other.place > 0", [], False),
        ("UPDATE thing SET weight = 1 WHERE id IN (SELECT id FROM thing)", [], False),
        ("UPDATE thing SET weight = 1 WHERE text REGEXP 't'", [], False),
        ("UPDATE thing SET owner_id = 2", [], False),
    ],
)
def test_sqlite_returns_no_rows_to_prove_a_statement_with_constants(cluster, sql, parameters, is_proved_by_keys):
    if not cluster.is_sqlite:
        pytest.skip("PostgreSQL computes every proof in SQL")
    assert cluster.one.connection.connection.execute(sql.replace("%s", "?"), parameters).rowcount == ROWS
    [step] = decode_write_set(cluster.entries[-1]).steps
    assert (step.count, step.selection is not None) == (ROWS, is_proved_by_keys)


@pytest.mark.parametrize(
    "damage",
    ["UPDATE thing SET text = '' WHERE id = 5", "UPDATE thing SET text = CASE WHEN id IN (2, 3) THEN '' ELSE 't' END"],
    ids=["fewer rows", "as many rows with the same sum of keys"],
)
def test_a_host_on_which_a_statement_with_constants_changes_other_rows_rejects_it(cluster, damage):
    cluster.things.filter(pk__in=[1, 4]).update(text="")
    cluster.other.catch_up()
    assert cluster.things.exclude(text="").update(weight=1) == ROWS - 2
    applier = applier_of(cluster.other)
    write_set = decode_write_set(cluster.entries[-1])
    with contextlib.suppress(ZeroDivisionError), applier.transaction_for(write_set):
        applier.cursor.execute(damage)
        report = applier.apply(len(cluster.entries), write_set)
        assert report.result.kind is ApplyStatus.CONFLICT
        assert report.unexplained.table == "thing"
        raise ZeroDivisionError
    applier.versions.forget()


# Large transactions


def import_things(cluster):
    with transaction.atomic(cluster.one.name):
        cluster.things.bulk_create(Thing(pk=n, owner_id=9, place=n, text="x" * 200) for n in range(100, 140))
        cluster.things.filter(pk=100).update(text="y" * 5_000)  # larger than a fragment
        cluster.things.filter(pk=1).delete()
        cluster.owners.create(pk=9, name="late")


def test_a_large_transaction_is_sent_in_fragments_and_applied_at_once(cluster):
    before = len(cluster.entries)
    import_things(cluster)
    assert len(cluster.entries) - before > 5
    assert max(map(len, cluster.entries[before:])) < 2 * fragments.FRAGMENT_BYTES
    cluster.other.catch_up(len(cluster.entries) - 1)
    assert cluster.other.run("SELECT count(*) FROM thing") == [(ROWS,)]
    cluster.other.catch_up()
    assert cluster.other.run("SELECT count(*), max(length(text)) FROM thing") == [(ROWS + 39, 5_000)]
    assert stored_fragments(cluster.other) == 0


def test_an_origin_that_dies_between_any_two_fragments_leaves_no_rows(cluster, monkeypatch):
    commit = cluster.one.commit

    def dying(*arguments):
        if len(cluster.entries) == last:
            raise Crash
        return commit(*arguments)

    monkeypatch.setattr(cluster.one, "commit", dying)
    if not cluster.is_sqlite:  # a process that has died cannot end its transaction
        monkeypatch.setattr("raftlog.backends.postgresql.transaction.interruption.resolve", lambda *_: None)
    for sent in range(100):
        last = len(cluster.entries) + sent
        with contextlib.suppress(Crash):
            import_things(cluster)
            break
        assert cluster.things.count() == ROWS
        if cluster.one.connection.vendor == "postgresql":  # as its node does
            roll_back_prepared(cluster.one.replica.connection)
    monkeypatch.undo()
    assert sent > 5
    assert cluster.things.count() == ROWS + 39
    for host in cluster.hosts:  # as a node does an hour later
        host.catch_up()
        applier_of(host).cursor.execute(fragments.EXPIRE % 1)
        assert stored_fragments(host) == 0


def test_a_host_that_dies_at_any_step_of_a_large_transaction_applies_it_whole_afterwards(cluster, monkeypatch):
    import_things(cluster)
    cluster.other.catch_up(len(cluster.entries) - 1)
    entry_class = type(applier_of(cluster.other).new_entry(0, decode_write_set(cluster.entries[-1])))
    name = "_bound_memory" if cluster.is_sqlite else "_step"
    method = getattr(entry_class, name)

    def dying(*arguments):
        if not next(left):
            raise Crash
        method(*arguments)

    monkeypatch.setattr(entry_class, name, dying)
    for steps in range(100):
        left = iter(range(steps, -1, -1))
        with contextlib.suppress(Crash):
            cluster.other.catch_up()
            break
        assert cluster.other.run("SELECT count(*) FROM thing") == [(ROWS,)]
    monkeypatch.undo()
    assert steps > 5


def test_a_large_transaction_that_conflicts_in_a_late_part_leaves_nothing(cluster):
    if not cluster.is_sqlite:
        pytest.skip("the primary has the other write, so there is no conflict")
    cluster.other.run("UPDATE thing SET text = 'other' WHERE id = 1")
    with pytest.raises(TransactionConflict):
        import_things(cluster)
    assert (cluster.things.count(), stored_fragments(cluster.one)) == (ROWS, 0)


def test_a_transaction_whose_fragments_have_expired_is_a_conflict(cluster, monkeypatch):
    commit = cluster.one.commit

    def late(write_set, *arguments):
        for host in cluster.hosts if write_set.fragments else ():
            host.catch_up()
            applier_of(host).cursor.execute("DELETE FROM raftlog_fragments WHERE part = 1")
        return commit(write_set, *arguments)

    monkeypatch.setattr(cluster.one, "commit", late)
    with pytest.raises(TransactionConflict, match="fragments expired"):
        import_things(cluster)
    assert cluster.things.count() == ROWS


def test_the_limit_counts_only_what_is_committed_and_its_advice_works(cluster, monkeypatch):
    local = cluster.one.connection.local_transaction
    monkeypatch.setattr(local, "max_bytes", 4_000)
    with transaction.atomic(cluster.one.name):
        with contextlib.suppress(ZeroDivisionError), transaction.atomic(cluster.one.name):
            import_things(cluster)
            raise ZeroDivisionError
        cluster.things.filter(pk=1).update(text="short")
    with pytest.raises(TransactionTooLarge, match=r"owner, thing take 1\d{4} bytes, more than .* = 4000"):
        import_things(cluster)
    monkeypatch.setattr(local, "max_bytes", 20_000)
    import_things(cluster)


def test_a_transaction_that_cannot_write_its_temporary_file_says_so(cluster, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", "/nonexistent")
    with pytest.raises(OperationalError, match="set TMPDIR"):
        import_things(cluster)
    assert cluster.things.count() == ROWS


def test_the_memory_for_a_transaction_does_not_grow_with_its_size(cluster):
    size, count = 20_000, 500
    tracemalloc.start()
    try:
        with low_thresholds(PART_BYTES=100_000, FRAGMENT_BYTES=100_000), transaction.atomic(cluster.one.name):
            for n in range(100, 100 + count):
                cluster.one.run("INSERT INTO thing VALUES (%s, 1, %s, %s, 0, NULL)", n, n, "x" * size)
        kept, peak = tracemalloc.get_traced_memory()  # this log keeps its entries in memory
    finally:
        tracemalloc.stop()
    assert peak - kept < size * count / 4


# Schema changes


@pytest.fixture
def reads(cluster, monkeypatch):
    """The tables whose rows any host reads."""
    found, rows = set(), type(applier_of(cluster.one).rows)
    images = rows.images
    monkeypatch.setattr(
        rows, "images", lambda self, table, **options: found.add(table.name) or images(self, table, **options)
    )
    return found


def field(made, name):
    made.set_attributes_from_name(name)
    made.model = Thing
    return made


def other_type(connection):
    """SQLite's text of a float depends on its release (sqlite3/capture/test_conversions.py)."""
    return models.DecimalField(max_digits=9, decimal_places=2) if connection.vendor == "sqlite" else models.TextField()


CHANGES = {
    "nullable": lambda editor: editor.add_field(Thing, field(models.IntegerField(null=True), "gift")),
    "default": lambda editor: editor.add_field(Thing, field(models.IntegerField(default=3), "gift")),
    "remove": lambda editor: editor.remove_field(Thing, Thing._meta.get_field("seen")),
    "type": lambda editor: editor.alter_field(
        Thing, Thing._meta.get_field("weight"), field(other_type(editor.connection), "weight")
    ),
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_schema_change_that_computes_nothing_reads_no_rows(cluster, reads, name):
    with cluster.one.connection.schema_editor() as editor:
        CHANGES[name](editor)
    cluster.other.catch_up()
    assert reads == set()
    assert applier_of(cluster.other).versions.table("thing").unhashed == len(cluster.entries)


def test_a_table_keeps_its_fingerprint_when_only_its_indexes_change(cluster, reads):
    versions, index = applier_of(cluster.other).versions, models.Index(fields=["weight"], name="by_weight")
    before = versions.table("thing")
    for change in ("add_index", "remove_index"):
        with cluster.one.connection.schema_editor() as editor:
            getattr(editor, change)(Thing, index)
    cluster.other.catch_up()
    after = versions.table("thing")
    assert (reads, after.fingerprint, after.unhashed) == (set(), before.fingerprint, 0)
    assert after.schema_changed == len(cluster.entries)


@pytest.mark.parametrize("default", [Random(), Now()], ids=["random", "now"])
def test_a_computed_default_has_the_origins_values_even_after_a_large_statement_copies_them(cluster, reads, default):
    made = models.FloatField if isinstance(default, Random) else models.DateTimeField
    with cluster.one.connection.schema_editor() as editor:
        editor.add_field(Thing, field(made(db_default=default), "drawn"))
        editor.execute("UPDATE thing SET text = CAST(drawn AS text)")
    assert reads == {"thing"}


def test_a_migration_checks_the_foreign_keys_that_it_may_have_broken(cluster):
    for sql in ("UPDATE thing SET owner_id = 9", "DELETE FROM owner WHERE id = 1"):
        with pytest.raises(IntegrityError), cluster.one.connection.schema_editor() as editor:
            editor.execute(sql)


# A project's test database, which has no node


@pytest.mark.parametrize("vendor", ["sqlite", LONG_POSTGRESQL])
def test_a_test_database_takes_the_same_paths(vendor, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), low_thresholds():
        database = Database(tmp_path / "db") if vendor == "sqlite" else postgresql.Database()
        with contextlib.closing(database):
            database.run("CREATE TABLE copy (id integer NOT NULL PRIMARY KEY, text text)")
            with transaction.atomic(database.connection.alias):
                for n in range(ROWS):
                    database.run("INSERT INTO copy VALUES (%s, %s)", n, "x" * 200)
                assert database.run("UPDATE copy SET text = 'all'") == ROWS
            last = decode_write_set((database.replica.entries if vendor == "sqlite" else database.entries)[-1][1])
            assert (last.fragments is not None, last.flags & HAS_REPLAYS) == (True, HAS_REPLAYS)
            assert database.run("SELECT count(*) FROM copy WHERE text = 'all'") == [(ROWS,)]
            database.assert_equal()


def test_a_large_statement_waits_for_a_vacuum_but_not_for_a_writer(cluster):
    if cluster.is_sqlite:
        pytest.skip("SQLite has no table locks")
    cluster.one.run("SET deadlock_timeout = '60s'")
    for mode, is_replayed in (("SHARE UPDATE EXCLUSIVE", True), ("ROW EXCLUSIVE", False)):
        with postgresql.connect(cluster.one.connection.settings_dict) as other:
            other.execute(f"BEGIN; LOCK thing IN {mode} MODE")
            end = threading.Timer(1.0, other.execute, ["COMMIT"])
            if is_replayed:  # as autovacuum gives way
                end.start()
            assert cluster.things.update(text=mode) == ROWS
            if is_replayed:
                end.join()
        assert bool(decode_write_set(cluster.entries[-1]).flags & HAS_REPLAYS) == is_replayed
    cluster.one.run("RESET deadlock_timeout")
