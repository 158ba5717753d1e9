"""Several PostgreSQL hosts write at once, and apply the log at their own pace. All end with the same rows."""

import random
import threading

import psycopg
import pytest
from django.db import DatabaseError, IntegrityError, OperationalError, models, transaction

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.client.retry import retry_on_conflict
from raftlog.exceptions.database import TransactionConflict
from tests.backends import postgresql
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect
from tests.backends.things import Thing, things

pytestmark = pytest.mark.postgresql


class Parcel(models.Model):
    class Meta:
        app_label = "tests_backends"
        db_table = "parcel"

    def __str__(self):
        return f"parcel {self.pk}"


@pytest.fixture
def cluster(request, django_db_blocker):
    with django_db_blocker.unblock():
        made = PostgreSQLBackendCluster(getattr(request, "param", 2), SCHEMA, isolation="serializable")
        try:
            with made.hosts[0].connection.schema_editor() as editor:
                editor.create_model(Thing)
            made.assert_equal()
            yield made
        finally:
            made.close()


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_auto_increment_keys_follow_each_other_on_hosts_that_are_behind(cluster):
    assert [things(cluster.hosts[number % 3]).create().pk for number in range(12)] == list(range(1, 13))
    made = things(cluster.hosts[1]).bulk_create([Thing(rank=number) for number in range(500)])
    assert [thing.pk for thing in made] == list(range(13, 513))
    cluster.assert_equal()
    assert {apply_result.kind for apply_result in cluster.hosts[0].apply_results} == {ApplyStatus.APPLIED}
    assert cluster.hosts[2].run("INSERT INTO thing (name, rank) VALUES ('raw', 1) RETURNING id") == [(513,)]
    assert things(cluster.hosts[0]).create().pk == 514


def test_keys_that_the_sequence_gave_in_the_same_transaction_are_not_given_again(cluster):
    """A package's trigger, or raw SQL, takes keys from the sequence before Django's INSERT or after it."""
    host = cluster.hosts[0]
    raw = "INSERT INTO thing (name, rank) SELECT 'raw ' || n, 0 FROM generate_series(1, %s) n"
    with transaction.atomic(host.name):
        host.run(raw, 200)
        first = things(host).create(name="first")
        host.run("INSERT INTO thing (name, rank) VALUES ('between', 0)")
        things(host).create(name="second")
    assert first.pk == 201
    assert things(host).count() == 203
    cluster.assert_equal()


def test_keys_of_both_kinds_do_not_collide_in_a_table_that_their_transaction_makes(cluster):
    host = cluster.hosts[0]
    raw = "INSERT INTO parcel DEFAULT VALUES"
    with host.connection.schema_editor() as editor:
        editor.create_model(Parcel)
        host.run(raw)
        Parcel.objects.using(host.name).create()
        host.run(raw)
        Parcel.objects.using(host.name).create()
    host.run(raw)
    Parcel.objects.using(host.name).create()
    assert Parcel.objects.using(host.name).count() == 6
    cluster.assert_equal()


def test_an_object_that_is_saved_again_after_a_rollback_overwrites_no_other_row(cluster):
    """The object keeps its key. So no other row may get that key, as on the stock backend."""
    host = cluster.hosts[0]
    with transaction.atomic(host.name):
        mine = things(host).create(name="mine")
        transaction.set_rollback(True, using=host.name)
    things(host).create(name="theirs")
    mine.save()
    assert sorted(things(host).values_list("name", flat=True)) == ["mine", "theirs"]


def test_rows_of_a_table_that_their_own_transaction_makes_get_keys_that_no_host_repeats(cluster):
    one, other = cluster.hosts[:2]
    with one.connection.schema_editor() as editor:
        editor.create_model(Parcel)
        keys = [Parcel.objects.using(one.name).create().pk for _ in range(3)]
    other.catch_up()
    keys += [Parcel.objects.using(host.name).create().pk for host in (other, one, other)]
    assert len(set(keys)) == 6
    cluster.assert_equal()


def test_keys_restart_for_all_hosts(cluster):
    host, other = cluster.hosts[:2]
    for _ in range(3):
        things(host).create()
    other.catch_up()
    other.run("TRUNCATE thing RESTART IDENTITY")
    assert things(other).create().pk == 1
    host.catch_up()
    assert things(host).create().pk == 2
    cluster.assert_equal()


UPDATE_BY_KEY = 'UPDATE "worded" SET "n" = %s WHERE "worded"."word" = %s'


def test_a_connection_does_not_keep_the_values_of_its_updates(cluster):
    host = cluster.hosts[0]
    things(host).update(name="somebody@example.org")
    assert "example.org" not in host.local_transaction.router.setting_names


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_get_or_create_on_several_hosts(cluster):
    one, two, three = cluster.hosts
    assert things(one).get_or_create(name="x")[1]
    two.catch_up()
    thing, created = things(two).get_or_create(name="x")
    assert not created
    update = retry_on_conflict(lambda: things(three).update_or_create(name="x", defaults={"rank": 3}))
    assert update()[0].pk == thing.pk
    cluster.assert_equal()


@pytest.mark.long("variants")
@pytest.mark.parametrize("isolation", ["", "serializable", "snapshot"])
@pytest.mark.parametrize("seed", range(2))
def test_random_transactions_leave_equal_rows_on_all_hosts(django_db_blocker, seed, isolation):
    rng = random.Random(seed)
    committed = 0
    with django_db_blocker.unblock():
        cluster = PostgreSQLBackendCluster(3, SCHEMA, isolation=isolation)
        try:
            for _ in range(40):
                host = rng.choice(cluster.hosts)
                if rng.random() < 0.3:
                    host.catch_up(rng.randint(len(host.apply_results), len(cluster.entries)))
                try:
                    with transaction.atomic(host.name):
                        for _ in range(rng.randint(1, 4)):
                            random_statement(rng, host)
                    committed += 1
                except DatabaseError:
                    pass
            cluster.assert_equal()
        finally:
            cluster.close()
    assert committed > 5


def random_statement(rng, host) -> None:
    key, other = rng.randint(1, 8), rng.randint(1, 8)
    statement = rng.choice(
        [
            ("INSERT INTO parent (id, name, rank) VALUES (%s, %s, 0) ON CONFLICT DO NOTHING", key, f"n{other}"),
            ("UPDATE parent SET rank = rank + 1 WHERE id <= %s", key),
            ("UPDATE parent SET id = %s WHERE id = %s", key + 100, key),
            ("INSERT INTO child (id, parent_id) VALUES (%s, %s) ON CONFLICT DO NOTHING", key, other),
            ("DELETE FROM child WHERE id = %s", key),
            ("DELETE FROM parent WHERE id = %s", key),
            ("INSERT INTO plain VALUES (%s, '1'), (%s, '1')", str(key), str(key)),
            ("DELETE FROM plain WHERE a = %s", str(key)),
            (UPDATE_BY_KEY, other, f"w{key}"),
            ("INSERT INTO worded VALUES (%s, 1) ON CONFLICT (word) DO UPDATE SET n = worded.n + 1", f"w{key}"),
            ("INSERT INTO pair SELECT %s, 'y' || count(*), 0.5 FROM worded ON CONFLICT DO NOTHING", key),
        ]
    )
    try:
        with transaction.atomic(host.name):
            host.run(*statement)
            if rng.random() < 0.2:
                transaction.set_rollback(True, using=host.name)
    except (IntegrityError, OperationalError) as error:
        if isinstance(error, TransactionConflict):
            raise


# The apply connection


def test_a_database_that_was_edited_refuses_what_does_not_fit_and_says_why(cluster):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 1)")
    two.catch_up()
    with connect(two.connection.settings_dict) as raw:
        raw.execute("SET raftlog.capture = off; UPDATE worded SET n = 8")
    one.run("UPDATE worded SET n = 2")
    two.catch_up()
    assert one.apply_results[-1].kind is ApplyStatus.APPLIED
    assert two.apply_results[-1].kind is ApplyStatus.CONFLICT
    unexplained = two.last_report.unexplained
    assert (unexplained.table, unexplained.key) == ("worded", ("a",))


def test_rows_that_are_there_already_count(django_db_blocker):
    with django_db_blocker.unblock():
        database = postgresql.settings(0)
        with connect(database) as raw:
            raw.execute("CREATE TABLE old (id int PRIMARY KEY, t text); INSERT INTO old VALUES (1, 'x'), (2, NULL)")
            raw.execute("CREATE TABLE keyless (t text); INSERT INTO keyless VALUES ('x'), ('x'), (NULL)")
        replica = postgresql.Replica(database, makes_tables=False)
        replica.applier.make_tables()
        replica.assert_fingerprints()
        with connect(database) as raw, pytest.raises(psycopg.Error, match="replicated by raftlog"):
            raw.execute("DELETE FROM old")
        replica.close()


def test_many_threads_increment_one_row(django_db_blocker):
    """The connections apply their own entries, as in a test database. Only one does so at a time."""
    with django_db_blocker.unblock():
        database = postgresql.Database()
        try:
            database.run("INSERT INTO worded VALUES ('total', 0)")
            errors = []

            def work():
                connection = database.connection.copy()
                try:
                    for _ in range(5):
                        with connection.cursor() as cursor:
                            cursor.execute("UPDATE worded SET n = n + 1 WHERE word = 'total'")
                except Exception as error:  # noqa: BLE001 (it fails the test, in its own thread)
                    errors.append(error)
                finally:
                    connection.close()

            threads = [threading.Thread(target=work, daemon=True) for _ in range(4)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join(60)
            assert errors == []
            assert database.run("SELECT n FROM worded") == [(20,)]
            database.assert_equal()
        finally:
            database.close()


def test_a_transaction_that_a_failover_ends_while_it_rolls_back_to_a_savepoint_does_not_end_silently(cluster):
    host = cluster.hosts[1]

    with pytest.raises(TransactionConflict, match="primary"), transaction.atomic(host.alias):  # noqa: PT012
        host.run("INSERT INTO worded VALUES ('a', 1)")
        with transaction.atomic(host.alias):
            cluster.elect(host)
            transaction.set_rollback(True, host.alias)
