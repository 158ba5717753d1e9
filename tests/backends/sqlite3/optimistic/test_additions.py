"""Concurrent additions commute, and the result is what the stock backend gives in log order (rule: additions)."""

import random
import sqlite3
from contextlib import closing, nullcontext, suppress

import pytest
from django.db import IntegrityError, models, transaction
from django.db.models import F
from django.db.models.functions import Now

from raftlog.apply.transactions.write_set import UPDATE, Addition, decode_write_set
from raftlog.client.effects import Effects
from raftlog.exceptions.database import NotReplicable, TransactionConflict
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.sqlite3.models import assert_whole
from tests.backends.sqlite3.pauses import be_paused, elsewhere

ROWS = "INSERT INTO tally VALUES (1, 'a', 1, 2, 0, 0, NULL), (2, 'b', 1, 2, 0, 0, NULL), (3, 'c', 2, 2, 0, 0, NULL)"


class Tally(models.Model):
    name = models.CharField(max_length=9, unique=True)
    shelf = models.IntegerField(db_index=True)
    stock = models.PositiveIntegerField()
    sold = models.BigIntegerField(null=True)
    rank = models.IntegerField(db_index=True)
    at = models.DateTimeField(null=True)

    class Meta:
        app_label = "tests_additions"
        db_table = "tally"

    def __str__(self):
        return self.name


@pytest.fixture
def cluster(tmp_path, django_db_blocker, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.HOLD_LIMIT", 60.0)
    with django_db_blocker.unblock():
        made = SQLiteBackendCluster(tmp_path, 2)
        with made.hosts[0].connection.schema_editor() as editor:
            editor.create_model(Tally)
        made.hosts[0].run(ROWS)
        made.assert_equal()
        yield made
        made.close()


def tallies(host, **conditions):
    return Tally.objects.using(host.name).filter(**conditions)


def sell(host, count=1):
    return tallies(host, pk=1).update(stock=F("stock") - count, sold=F("sold") + count)


def is_addition(cluster):
    return any(isinstance(step, Addition) for step in decode_write_set(cluster.entries[-1]).steps)


@pytest.mark.slow
@pytest.mark.parametrize("in_atomic", [False, True])
@pytest.mark.parametrize(
    ("conditions", "values", "sold"),
    [
        ({"pk": 1}, {"sold": F("sold") + 3}, [6, 0, 0]),
        ({"pk": 1}, {"sold": 3 + F("sold"), "at": Now()}, [6, 0, 0]),
        ({"name": "b"}, {"at": "2026-05-01T00:00Z", "sold": F("sold") - 3, "rank": F("rank") + 1}, [0, -6, 0]),
        ({"shelf": 1, "at": None}, {"sold": F("sold") + 1, "at": None}, [2, 2, 0]),
        ({"pk__in": [1, 3], "stock__gte": 1}, {"stock": F("stock") - 1, "sold": F("sold") + 1}, [2, 0, 2]),
        ({}, {"sold": F("sold") + 1}, [2, 2, 2]),
    ],
)
def test_additions_on_hosts_that_have_not_seen_each_others_do_not_conflict(
    cluster, conditions, values, sold, in_atomic
):
    before = len(cluster.entries)
    for host in cluster.hosts:
        with Effects(), transaction.atomic(host.name) if in_atomic else nullcontext():
            assert tallies(host, **conditions).update(**values) == sum(map(bool, sold))
    assert len(cluster.entries) == before + 2
    assert_whole(cluster)
    assert [each.sold for each in tallies(host).order_by("pk")] == sold


def test_save_does_not_commute_because_django_asks_for_the_new_value(cluster):
    for tally in [tallies(host).get(pk=1) for host in cluster.hosts]:
        tally.sold = F("sold") + 1
        tally.save(update_fields=["sold"])
    assert not is_addition(cluster)
    assert tally.sold == 2


def test_reading_another_row_does_not_conflict_and_the_feed_names_the_changed_columns(cluster):
    one, two = cluster.hosts
    sell(two)
    with Effects(), transaction.atomic(one.name):
        tallies(one, pk=1).update(sold=F("sold") + 1, at=None)
        tallies(one).get(pk=2)
    [group] = one.last_report.changes
    assert (group.operation, group.table, group.columns, group.keys) == (UPDATE, "tally", ["sold"], [(1,)])


def undone(host):
    with suppress(ZeroDivisionError), transaction.atomic(host.name):
        sell(host, 2)
        raise ZeroDivisionError
    tallies(host, pk=3).update(sold=5)


@pytest.mark.slow
@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize(
    ("mine", "meanwhile"),
    [
        (lambda host: (tallies(host).get(pk=1), sell(host)), sell),
        (lambda host: (sell(host), tallies(host).get(pk=1)), sell),
        (lambda host: (sell(host), tallies(host).get(name="a")), sell),
        (lambda host: (sell(host), tallies(host, pk=1).update(rank=F("sold"))), sell),
        (lambda host: (tallies(host, pk=1).update(rank=F("rank") + 7), tallies(host).get(rank=7)), sell),
        (undone, sell),
        (lambda host: sell(host, 2), sell),
        (lambda host: tallies(host, pk=1, sold__lt=1).update(sold=F("sold") + 1), sell),
        (lambda host: tallies(host, shelf=2).update(sold=F("sold") + 1), "UPDATE tally SET shelf = 2 WHERE id = 1"),
        (sell, "DELETE FROM tally WHERE id = 1"),
        (sell, "UPDATE tally SET sold = NULL"),
        (sell, "UPDATE tally SET sold = 0.5"),
        (sell, f"UPDATE tally SET sold = {2**63 - 1}"),
        (sell, "CREATE UNIQUE INDEX later ON tally (id, sold)"),
    ],
)
def test_the_read_set_of_a_transaction_with_additions_is_still_certified(cluster, mine, meanwhile, is_paused):
    one, two = cluster.hosts
    two.run(meanwhile) if isinstance(meanwhile, str) else meanwhile(two)
    with Effects(), pytest.raises(TransactionConflict), transaction.atomic(one.name):  # noqa: PT012
        mine(one)
        if is_paused:
            be_paused(one)
            one.catch_up()
    assert one.last_report.unexplained is None  # no host has diverged
    assert_whole(cluster)


def test_a_constraint_that_fails_at_apply_is_raised_by_the_retry(cluster):
    one, two = cluster.hosts
    sell(two, 2)
    with pytest.raises(IntegrityError, match=r"^CHECK constraint failed: stock$"):
        sell(one)
    assert is_addition(cluster)
    assert_whole(cluster)


def test_a_paused_transaction_redoes_its_additions_on_the_newer_rows(cluster):
    one, two = cluster.hosts
    with Effects(), transaction.atomic(one.name):
        sell(one)
        with transaction.atomic(one.name):
            tallies(one, pk=1).update(sold=F("sold") + 10)
            be_paused(one)
            elsewhere(two, "UPDATE tally SET sold = 100")
            one.catch_up()
        assert tallies(one).get(pk=1).sold == 111
    assert_whole(cluster)
    assert tallies(two).get(pk=1).sold == 111


ADD = 'UPDATE "t" SET "n" = ("t"."n" + %s) WHERE "t"."id" = %s'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "more", "sql", "commutes"),
    [
        ("n int, m", "", ADD, True),
        ('n int, m text COLLATE NOCASE, CHECK ("n" < 9 OR "m" IN (\'x\'))', "", ADD, True),
        ('n int, m, CHECK (abs("n") < 9)', "", ADD, False),
        ('n int, m, CHECK ("abs"("n") < 9)', "", ADD, False),
        ("n int NOT NULL ON CONFLICT IGNORE, m", "", ADD, False),
        ("n int UNIQUE, m", "", ADD, False),
        ("n int REFERENCES tally (id), m", "", ADD, False),
        ("n int, m, twice AS (n * 2)", "", ADD, False),
        ("n real, m", "", ADD, False),
        ("n text, m", "", ADD, False),
        ("n int, m", "CREATE INDEX i ON t (abs(n))", ADD, False),
        ("n int, m", "CREATE INDEX i ON t (m) WHERE n > 0", ADD, False),
        ("n int, m", "", ADD + ' RETURNING "t"."n"', False),
        ("n int, m", "", ADD.replace('"t"."id"', '"t"."m"'), False),
        ("n int, m", "", ADD.replace('"t"."n"', '"t"."m"'), False),
        ("n int, m", "", ADD.replace(" WHERE", ', "m" = "t"."n" WHERE'), False),
        ("n int, m", "", ADD.replace(" WHERE", ', "m" = (%s + 1) WHERE').replace("%s", "1", 1), False),
        ("n int, m", "", ADD + " AND random() IS NOT NULL", False),
        ("n int, m", "CREATE TRIGGER g BEFORE UPDATE ON t BEGIN SELECT 1; END", ADD, False),
    ],
)
@pytest.mark.parametrize("in_atomic", [False, True])
def test_other_statements_and_tables_keep_their_captured_rows(cluster, columns, more, sql, commutes, in_atomic):
    host = cluster.hosts[0]
    host.script(f"CREATE TABLE t (id integer PRIMARY KEY, {columns}); {more}; INSERT INTO t (n, m) VALUES (1, 1)")
    with Effects(), transaction.atomic(host.name) if in_atomic else nullcontext():
        host.run(sql, 1, 1)
    assert is_addition(cluster) == commutes
    assert float(host.run("SELECT n FROM t")[0][0]) == 2
    assert_whole(cluster)


@pytest.mark.parametrize("in_atomic", [False, True])
def test_raftlogs_and_sqlites_own_tables_take_no_additions(cluster, in_atomic):
    host = cluster.hosts[0]
    with Effects(), transaction.atomic(host.name) if in_atomic else nullcontext():
        with pytest.raises(NotReplicable, match="belongs to raftlog"):
            host.run('UPDATE "raftlog_appliedindex" SET "feature_version" = ("feature_version" + %s)', 1)
        host.run('UPDATE "sqlite_sequence" SET "seq" = ("seq" + %s)', 10)
    assert not is_addition(cluster)
    assert Tally.objects.using(host.name).create(name="d", shelf=0, stock=0, rank=0).pk == 14
    assert_whole(cluster)


def random_step(host, rng):
    conditions = {rng.choice(["pk", "shelf", "rank"]): rng.randrange(3)}
    rows = tallies(host, **conditions, **rng.choice([{}, {}, {"stock__gt": rng.randrange(3)}]))
    sums = {name: F(name) + rng.choice([-1, 1]) for name in rng.sample(["stock", "sold", "rank"], rng.randint(1, 2))}
    kind = rng.choice(["read", "set", "undo", "add", "add", "add"])
    if kind == "read":
        list(rows.order_by("pk").values_list())
    elif kind == "set":
        rows.update(rank=rng.randrange(3), stock=1)
    else:
        with suppress(ZeroDivisionError), transaction.atomic(host.name):
            rows.update(**sums, **rng.choice([{}, {"shelf": rng.randrange(3)}]))
            if kind == "undo":
                raise ZeroDivisionError


def outcome(cursor, sql, parameters):
    try:
        cursor.execute(sql, parameters or ())
    except (IntegrityError, sqlite3.IntegrityError) as error:
        return str(error)
    return cursor.fetchall() if cursor.description else cursor.rowcount


@pytest.mark.slow
def test_each_statement_of_a_committed_transaction_gives_what_plain_sqlite_gives_in_log_order(cluster):
    rng, seen, commuted = random.Random(1), [], 0

    def note(execute, sql, parameters, many, context):
        seen.append((sql, parameters, outcome(context["cursor"].cursor, sql, parameters)))

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as stock:
        cluster.hosts[0].raw.backup(stock)
        for _ in range(250):
            host, before = rng.choice(cluster.hosts), len(cluster.entries)
            is_behind = host.applier.applied_index < before
            seen.clear()
            try:
                with Effects(), transaction.atomic(host.name), host.connection.execute_wrapper(note):
                    for _ in range(rng.randint(1, 3)):
                        random_step(host, rng)
            except TransactionConflict:
                continue
            if len(cluster.entries) > before:
                commuted += is_behind and is_addition(cluster)
                for sql, parameters, answer in seen:
                    assert outcome(stock.cursor(), sql.replace("%s", "?"), parameters) == answer
        assert_whole(cluster)
        everything = "SELECT * FROM tally ORDER BY id"
        assert host.raw.execute(everything).fetchall() == stock.execute(everything).fetchall()
    assert commuted > 5
