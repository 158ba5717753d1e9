"""create() proposes a predictable row directly. Any other row runs as usual, as on the stock backend."""

import sqlite3
import uuid
from contextlib import nullcontext
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest
from django.db import IntegrityError, OperationalError, models, transaction
from django.db.models.functions import Lower
from django.test.utils import CaptureQueriesContext
from hypothesis import given
from hypothesis import strategies as st

from raftlog.apply.transactions.write_set import FAST_PATH, decode_write_set, is_same
from raftlog.backends.sqlite3.execution.fast_insert import Unpredictable, stored_value
from raftlog.backends.sqlite3.schema.columns import affinity
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.sqlite3.models import Leaf, Sort, assert_whole

TYPES = (
    "integer",
    "bigint unsigned",
    "varchar(9)",
    "text",
    "BLOB",
    "",
    "real",
    "double",
    "decimal",
    "bool",
    "datetime",
)
NUMBERS = st.from_regex(r"\A[ +-]?[0-9]{0,18}[.]?[0-9]{0,4}(e[0-9])?\Z")
RECREATE_SORT = (
    "DROP TABLE tests_insert_sort; CREATE TABLE tests_insert_sort (id integer PRIMARY KEY AUTOINCREMENT, name text"
)


class Tea(models.Model):
    name = models.CharField(max_length=50, default="12")
    price = models.DecimalField(max_digits=8, decimal_places=2, default=Decimal("3.50"))
    grams = models.PositiveIntegerField(default=1)
    share = models.FloatField(default=0.0)
    is_green = models.BooleanField(default=True)
    picked = models.DateField(default=date(2026, 5, 1))
    opens = models.TimeField(default=time(8, 30))
    made = models.DateTimeField(default=datetime(2026, 5, 2, 3, 4, 5, 6, UTC))
    draws = models.DurationField(default=timedelta(minutes=3))
    notes = models.JSONField(default=dict)
    picture = models.BinaryField(default=b"\0\xff")
    code = models.UUIDField(default=uuid.uuid4)

    class Meta:
        app_label = "tests_insert"

    def __str__(self):
        return self.name


@pytest.fixture
def cluster(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        made = SQLiteBackendCluster(tmp_path, 2)
        with made.hosts[0].connection.schema_editor() as editor:
            editor.create_model(Sort)
            editor.create_model(Tea)
            editor.create_model(Leaf)
        made.assert_equal()
        yield made
        made.close()


def used_fast_path(cluster):
    return bool(decode_write_set(cluster.entries[-1]).flags & FAST_PATH)


@given(
    st.sampled_from(TYPES),
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), st.binary(), st.text(), NUMBERS),
)
@pytest.mark.slow
def test_a_value_is_what_sqlite_would_have_stored(declared, value):
    try:
        kept = stored_value(value, affinity(declared))
    except Unpredictable:
        return
    raw = sqlite3.connect(":memory:")
    raw.execute(f"CREATE TABLE t (given {declared}, kept {declared})")
    raw.execute("INSERT INTO t VALUES (?, ?)", (value, kept))
    by_sqlite, again = raw.execute("SELECT +given, +kept FROM t").fetchone()
    raw.close()
    assert is_same(by_sqlite, kept)
    assert is_same(again, kept)


def test_a_row_with_every_kind_of_field_is_proposed_as_it_is(cluster):
    one = cluster.hosts[0].name
    for values in ({}, {"price": Decimal(3), "share": 2.5, "name": "", "notes": {"a": [1.5, None]}}):
        made = Tea.objects.using(one).create(**values)
        assert used_fast_path(cluster)
        read = Tea.objects.using(one).get(pk=made.pk)
        for field in Tea._meta.concrete_fields:
            assert getattr(read, field.attname) == getattr(made, field.attname)
    assert_whole(cluster)


def test_errors_are_the_same_as_without_the_fast_path(cluster):
    host = cluster.hosts[0]
    Leaf.objects.using(host.name).create(name="green")
    with pytest.raises(IntegrityError, match="UNIQUE constraint failed"):
        Leaf.objects.using(host.name).create(name="green")
    with pytest.raises(IntegrityError, match="CHECK constraint failed"):
        Tea.objects.using(host.name).create(grams=-1)
    with pytest.raises(IntegrityError, match="NOT NULL constraint failed"):
        Tea.objects.using(host.name).create(name=None)
    with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed"):
        Leaf.objects.using(host.name).create(sort_id=77)
    assert not host.last_report.unexplained
    assert Tea.objects.using(host.name).create().pk
    assert_whole(cluster)


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic], ids=["alone", "in a transaction"])
@pytest.mark.parametrize(
    "change",
    [
        "CREATE INDEX computed ON tests_insert_sort (json(name))",
        "CREATE INDEX partial ON tests_insert_sort (name) WHERE json(name) = '1'",
        f"{RECREATE_SORT}, parsed text AS (json(name)) STORED)",
        f"{RECREATE_SORT} CHECK (json(name) <> ''))",
    ],
    ids=["an index", "a partial index", "a generated column", "a check"],
)
def test_an_error_of_an_expression_in_the_schema_comes_before_the_log(cluster, change, block):
    """In the log, the row would stop every host."""
    host = cluster.hosts[0]
    for statement in change.split(";"):
        host.run(statement)
    Sort.objects.using(host.name).create(name="1")
    entries = len(cluster.entries)
    with block(host.name), pytest.raises(OperationalError, match="malformed JSON"):
        Sort.objects.using(host.name).create(name="green")
    assert len(cluster.entries) == entries
    assert_whole(cluster)


def test_a_schema_that_another_host_has_changed_meanwhile_is_noticed(cluster):
    one, two = cluster.hosts
    Sort.objects.using(one.name).create(name="green")
    two.catch_up()
    with two.connection.schema_editor() as editor:
        editor.add_field(Sort, field := named(models.IntegerField(default=4), "place"))
    one.catch_up()
    one.run("INSERT INTO tests_insert_sort (name, place) VALUES ('black', 4)")
    two.catch_up()
    with two.connection.schema_editor() as editor:
        editor.remove_field(Sort, field)
    one.take_write_lock = lambda *arguments, **kind: one.catch_up() and None  # as a grant does
    Sort.objects.using(one.name).create(name="white")
    Sort.objects.using(one.name).create(name="red")
    assert used_fast_path(cluster)
    assert Sort.objects.using(one.name).count() == 4
    assert_whole(cluster)


def named(field, name):
    field.set_attributes_from_name(name)
    field.model = Sort
    return field


def test_a_trigger_that_another_host_has_made_fires(cluster):
    one, two = cluster.hosts
    Sort.objects.using(one.name).create(name="green")
    two.run(
        "CREATE TRIGGER more AFTER INSERT ON tests_insert_sort WHEN NEW.name = 'black' BEGIN"
        " INSERT INTO tests_insert_sort (name) VALUES ('and more'); END"
    )
    Sort.objects.using(one.name).create(name="black")
    assert set(Sort.objects.using(one.name).values_list("name", flat=True)) == {"green", "black", "and more"}
    assert_whole(cluster)


def test_a_row_that_a_virtual_table_indexes_skips_the_fast_path(cluster):
    one, two = cluster.hosts
    one.run("CREATE VIRTUAL TABLE search USING fts5(name)")
    one.run(
        "CREATE TRIGGER searched AFTER INSERT ON tests_insert_sort BEGIN"
        " INSERT INTO search (rowid, name) VALUES (NEW.id, NEW.name); END"
    )
    two.catch_up()
    made = Sort.objects.using(two.name).create(name="black")
    assert decode_write_set(cluster.entries[-1]).flags & FAST_PATH
    for host in cluster.hosts:
        host.catch_up()
        assert host.run("SELECT rowid FROM search WHERE search MATCH 'black'") == [(made.pk,)]
    assert_whole(cluster)


def test_rows_that_refer_to_others_are_proposed_as_they_are(cluster):
    one, two = (host.name for host in cluster.hosts)
    sort = Sort.objects.using(one).create(name="green")
    leaf = Leaf.objects.using(one).create(sort=sort, name="a")
    assert used_fast_path(cluster)
    cluster.hosts[1].catch_up()
    with pytest.raises(IntegrityError, match="UNIQUE constraint failed"):
        Leaf.objects.using(two).create(name="a")
    Leaf.objects.using(two).filter(pk=leaf.pk).delete()
    Sort.objects.using(two).filter(pk=sort.pk).delete()
    # This host does not know yet that the sort is gone. The log refuses the row, and the normal path says why.
    with pytest.raises(IntegrityError, match="FOREIGN KEY constraint failed"):
        Leaf.objects.using(one).create(sort=sort, name="b")
    Leaf.objects.using(one).create(name="a")
    assert used_fast_path(cluster)
    assert not any(host.last_report.unexplained for host in cluster.hosts)
    assert_whole(cluster)


def test_a_broken_transaction_takes_no_row(cluster):
    host = cluster.hosts[0]
    with transaction.atomic(host.name):
        transaction.set_rollback(True, using=host.name)
        with pytest.raises(transaction.TransactionManagementError):
            Sort.objects.using(host.name).create(name="green")


def test_what_a_field_writes_before_its_row_is_checked_as_ever(cluster, monkeypatch):
    host = cluster.hosts[0]

    def pre_save(instance, add):
        host.run("INSERT INTO tests_insert_leaf (sort_id) VALUES (999)")
        return instance.name

    monkeypatch.setattr(Sort._meta.get_field("name"), "pre_save", pre_save)
    with pytest.raises(IntegrityError), transaction.atomic(host.name):
        Sort.objects.using(host.name).create(name="green")
    assert_whole(cluster)


def test_an_unpredictable_row_skips_the_fast_path(cluster):
    host = cluster.hosts[0]
    host.run("CREATE TABLE kept (name varchar(9) NOT NULL PRIMARY KEY ON CONFLICT IGNORE)")

    class Kept(models.Model):
        name = models.CharField(max_length=9, primary_key=True)

        class Meta:
            app_label = "tests_insert"
            db_table = "kept"

        def __str__(self):
            return self.name

    for work in (
        lambda: Kept.objects.using(host.name).create(name="a"),
        lambda: Sort.objects.using(host.name).create(name=Lower(models.Value("A"))),
        lambda: Sort.objects.using(host.name).create(pk=70, name="a"),
    ):
        work()
        assert not used_fast_path(cluster)
    assert_whole(cluster)


def test_query_logging_sees_the_statement_and_does_not_change_its_path(cluster):
    host = cluster.hosts[0]
    sorts = Sort.objects.using(host.name)
    with CaptureQueriesContext(host.connection) as queries:
        sorts.create(name="it's")
    assert used_fast_path(cluster)
    [query] = queries
    assert query["sql"].startswith("""INSERT INTO "tests_insert_sort" ("name") VALUES ('it''s')""")
    assert_whole(cluster)


def test_an_execute_wrapper_can_watch_change_and_block_the_statement(cluster):
    host, counts = cluster.hosts[0], []
    sorts = Sort.objects.using(host.name)

    def watch(execute, sql, params, many, context):
        result = execute(sql, params, many, context)
        counts.append(context["cursor"].rowcount)
        return result

    def change_value(execute, sql, params, many, context):
        return execute(sql, [*params[:-1], "changed"], many, context)

    def change_sql(execute, sql, params, many, context):
        return execute(sql.replace("%s)", "upper(%s))"), params, many, context)

    for wrapper, name, is_fast in ((watch, "a", True), (change_value, "changed", True), (change_sql, "A", False)):
        with host.connection.execute_wrapper(wrapper):
            made = sorts.create(name="a")
        assert used_fast_path(cluster) == is_fast
        assert sorts.get(pk=made.pk).name == name
    assert counts == [1]
    with host.connection.execute_wrapper(lambda *call: 1 / 0), pytest.raises(ZeroDivisionError):
        sorts.create(name="blocked")
    assert sorts.count() == 3
    assert_whole(cluster)


def test_a_row_that_is_made_beside_an_open_result_is_seen_at_once(cluster):
    sorts = Sort.objects.using(cluster.hosts[0].name)
    sorts.bulk_create([Sort(name=name) for name in "abc"])
    for _ in sorts.iterator(chunk_size=1):
        assert sorts.filter(pk=sorts.create(name="new").pk).exists()


def test_the_last_key_of_a_table_is_given_out_and_then_the_insert_fails_without_stopping_the_log(cluster):
    sorts = Sort.objects.using(cluster.hosts[0].name)
    sorts.create(pk=2**63 - 2)
    assert sorts.create().pk == 2**63 - 1
    with pytest.raises(OperationalError, match="database or disk is full"):
        sorts.create()
    assert_whole(cluster)
