"""Several PostgreSQL hosts write at once, and apply the log at their own pace. All come to the same rows."""

import random
import threading

import psycopg
import pytest
from django.db import DatabaseError, IntegrityError, OperationalError, models, transaction

from raftlog.client.exceptions import TransactionConflict, TransactionOutcomeUnknown, UniqueConflict
from raftlog.client.retry import retry_on_conflict
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from tests.backends import postgresql
from tests.backends.postgresql import SCHEMA, Cluster, connect
from tests.backends.test_transaction import Thing, things


class Parcel(models.Model):
    class Meta:
        app_label = "tests_backends"
        db_table = "parcel"

    def __str__(self):
        return f"parcel {self.pk}"


@pytest.fixture
def cluster(request, django_db_blocker):
    with django_db_blocker.unblock():
        made = Cluster(getattr(request, "param", 2), SCHEMA, isolation="serializable")
        try:
            with made.hosts[0].connection.schema_editor() as editor:
                editor.create_model(Thing)
            made.assert_equal()
            yield made
        finally:
            made.close()


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_automatic_keys_follow_each_other_on_hosts_that_are_behind(cluster):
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


def test_the_keys_of_an_insert_that_was_run_again_are_not_given_twice(cluster, monkeypatch):
    host = cluster.hosts[0]
    refusals, commit = [ApplyResult(ApplyStatus.CONFLICT, "another entry was first")], host.commit
    monkeypatch.setattr(host, "commit", lambda *entry: refusals.pop() if refusals else commit(*entry))
    assert things(host).create().pk != things(host).create().pk


def test_rows_of_a_table_that_their_own_transaction_makes_get_keys_that_no_host_repeats(cluster):
    one, other = cluster.hosts[:2]
    with one.connection.schema_editor() as editor:
        editor.create_model(Parcel)
        keys = [Parcel.objects.using(one.name).create().pk for _ in range(3)]
    other.catch_up()
    keys += [Parcel.objects.using(host.name).create().pk for host in (other, one, other)]
    assert len(set(keys)) == 6
    cluster.assert_equal()


def test_blocks_of_an_older_epoch_are_void(cluster):
    host, other = cluster.hosts[:2]
    for _ in range(3):
        things(host).create()
    other.catch_up()
    other.run("TRUNCATE thing RESTART IDENTITY")
    assert things(other).create().pk == 1
    host.catch_up()
    assert things(host).create().pk == 2
    cluster.assert_equal()


CONFLICTS = [
    # first, second, how the second ends
    ("UPDATE worded SET n = 2 WHERE word = 'a'", "UPDATE worded SET n = 3 WHERE word = 'a'", TransactionConflict),
    ("UPDATE worded SET n = 2 WHERE word = 'a'", "UPDATE worded SET n = 3 WHERE word = 'b'", TransactionConflict),
    ("DELETE FROM worded WHERE word = 'a'", "UPDATE worded SET n = 3 WHERE word = 'a'", TransactionConflict),
    ("INSERT INTO worded VALUES ('c', 1)", "INSERT INTO worded VALUES ('c', 2)", UniqueConflict),
    ("INSERT INTO worded VALUES ('c', 1)", "INSERT INTO worded VALUES ('d', 2)", None),
    ("INSERT INTO parent VALUES (5, 'x')", "INSERT INTO parent VALUES (6, 'x')", UniqueConflict),
    ("DELETE FROM parent WHERE id = 1", "INSERT INTO child (id, parent_id) VALUES (1, 1)", TransactionConflict),
    ("INSERT INTO child (id, parent_id) VALUES (1, 1)", "DELETE FROM parent WHERE id = 1", TransactionConflict),
    ("INSERT INTO worded VALUES ('c', 1)", "INSERT INTO worded SELECT 's', count(*) FROM worded", TransactionConflict),
    ("INSERT INTO plain VALUES ('c', '1')", "INSERT INTO worded SELECT 's', count(*) FROM worded", None),
    ("ALTER TABLE worded ADD COLUMN m int", "UPDATE worded SET n = 3 WHERE word = 'a'", TransactionConflict),
    ("TRUNCATE worded", "UPDATE worded SET n = 3 WHERE word = 'a'", TransactionConflict),
    ("CREATE INDEX worded_n ON worded (n)", "CREATE INDEX worded_m ON worded (n)", TransactionConflict),
]


def test_a_transaction_conflicts_with_an_entry_that_changed_what_it_saw(cluster):
    one, two = cluster.hosts
    for first, second, expected in CONFLICTS:
        one.run("DELETE FROM child")
        one.run("DELETE FROM parent")
        one.run("DELETE FROM worded")
        one.run("INSERT INTO worded (word, n) VALUES ('a', 1), ('b', 1)")
        one.run("INSERT INTO parent VALUES (1, 'p')")
        two.catch_up()
        outcome = None
        try:
            with transaction.atomic(two.name):
                two.run(second)
                one.run(first)
        except TransactionConflict as conflict:
            outcome = type(conflict)
        assert outcome is expected, (first, second)
        cluster.assert_equal()


UPDATE_BY_KEY = 'UPDATE "worded" SET "n" = %s WHERE "worded"."word" = %s'


def test_lookups_by_key_do_not_conflict_with_other_rows(cluster):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 1), ('b', 1)")
    two.catch_up()
    with transaction.atomic(two.name):
        two.run('SELECT "worded"."n" FROM "worded" WHERE "worded"."word" = %s', "b")
        two.run(UPDATE_BY_KEY, 3, "b")
        one.run(UPDATE_BY_KEY, 2, "a")
    with pytest.raises(TransactionConflict), transaction.atomic(two.name):  # noqa: PT012 (one block)
        two.run('SELECT "worded"."n" FROM "worded" WHERE "worded"."word" = %s', "a")
        two.run(UPDATE_BY_KEY, 4, "b")
        one.run(UPDATE_BY_KEY, 3, "a")
    cluster.assert_equal()


def test_what_a_function_reads_inside_a_lookup_by_key_counts(cluster):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 1), ('b', 1)")
    one.run("CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM worded'")
    two.catch_up()
    with pytest.raises(TransactionConflict), transaction.atomic(two.name):  # noqa: PT012 (one block)
        two.run('UPDATE "worded" SET "n" = total() WHERE "worded"."word" = %s', "b")
        one.run(UPDATE_BY_KEY, 2, "a")
    cluster.assert_equal()


def test_a_connection_does_not_keep_the_values_of_its_updates(cluster):
    host = cluster.hosts[0]
    things(host).update(name="somebody@example.org")
    assert "example.org" not in host.interceptor._setting_names


@pytest.mark.parametrize(
    "read", [("SELECT count(*) FROM worded",), ('SELECT "worded"."word" FROM "worded" WHERE "worded"."n" = %s', 1)]
)
def test_what_a_rolled_back_savepoint_has_read_counts(cluster, read):
    one, two = cluster.hosts
    with pytest.raises(TransactionConflict), transaction.atomic(two.name):  # noqa: PT012 (one block)
        with transaction.atomic(two.name):
            two.run(*read)
            transaction.set_rollback(True, using=two.name)
        two.run("INSERT INTO plain VALUES ('1')")
        one.run("INSERT INTO worded VALUES ('new', 1)")
    cluster.assert_equal()


def test_apply_on_the_same_host_meets_the_snapshot_of_a_local_transaction(cluster):
    one, two = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 1)")
    two.catch_up()
    with pytest.raises(TransactionConflict), transaction.atomic(two.name):  # noqa: PT012 (one block)
        two.run("SELECT 1 FROM worded")
        one.run("UPDATE worded SET n = 2")
        two.catch_up()
        two.run("UPDATE worded SET n = n + 1")  # could not serialize access
    with pytest.raises(UniqueConflict), transaction.atomic(two.name):  # noqa: PT012 (one block)
        two.run("SELECT 1 FROM worded")
        one.run("INSERT INTO worded VALUES ('b', 1)")
        two.catch_up()
        with pytest.raises(IntegrityError), transaction.atomic(two.name):
            two.run("INSERT INTO worded VALUES ('b', 1)")
        two.run("SELECT 1")  # the transaction's snapshot lacks the row with which it collided
    assert two.run("UPDATE worded SET n = n + 1") == 2
    cluster.assert_equal()


def test_a_row_inserted_beside_a_lookup_by_key_does_not_make_it_a_read_of_the_table(cluster):
    one, two = cluster.hosts
    with transaction.atomic(using=one.name):
        assert list(things(one).filter(pk=77)) == []
        things(one).create(pk=77, name="mine")
        two.catch_up()
        things(two).create(pk=78, name="other")
    assert {apply_result.kind for apply_result in one.apply_results} == {ApplyStatus.APPLIED}

    def looks_for_the_others_key():
        with transaction.atomic(using=one.name):
            assert list(things(one).filter(pk=79)) == []
            things(one).create(pk=80, name="more")
            two.catch_up()
            things(two).create(pk=79, name="theirs")

    def counts():
        with transaction.atomic(using=one.name):
            things(one).create(pk=81, rank=things(one).count())
            two.catch_up()
            things(two).create(pk=82, name="counted")

    for run in (looks_for_the_others_key, counts):
        with pytest.raises(TransactionConflict):
            run()
    cluster.assert_equal()


def test_a_caught_error_is_no_conflict_where_the_log_has_only_reserved_keys_meanwhile(cluster):
    one = cluster.hosts[0]
    with transaction.atomic(one.alias):
        one.run("INSERT INTO worded VALUES ('a', 1)")
        things(one).create(name="draws a key")
        with pytest.raises(IntegrityError, match="duplicate key"), transaction.atomic(one.alias):
            one.run("INSERT INTO worded VALUES ('a', 1)")
        one.run("INSERT INTO worded VALUES ('b', 1)")
    assert one.run("SELECT word FROM worded ORDER BY word") == [("a",), ("b",)]
    cluster.assert_equal()


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_get_or_create_on_several_hosts(cluster):
    one, two, three = cluster.hosts
    assert things(one).get_or_create(name="x")[1]
    thing, created = things(two).get_or_create(name="x")
    assert not created
    update = retry_on_conflict(lambda: things(three).update_or_create(name="x", defaults={"rank": 3}))
    assert update()[0].pk == thing.pk
    cluster.assert_equal()


def test_an_unknown_outcome_is_said(cluster, monkeypatch):
    host = cluster.hosts[0]

    def lost(*_):
        raise TransactionOutcomeUnknown("the node gave no answer", "id")

    monkeypatch.setattr(host, "commit", lost)
    with pytest.raises(TransactionOutcomeUnknown):
        host.run("INSERT INTO worded VALUES ('a', 1)")
    monkeypatch.undo()
    assert host.run("SELECT * FROM worded") == []
    host.run("INSERT INTO worded VALUES ('a', 1)")
    cluster.assert_equal()


@pytest.mark.parametrize("isolation", ["", "serializable", "snapshot"])
@pytest.mark.parametrize("seed", range(2))
def test_random_transactions_leave_equal_rows_on_all_hosts(django_db_blocker, seed, isolation):
    rng = random.Random(seed)
    committed = 0
    with django_db_blocker.unblock():
        cluster = Cluster(3, SCHEMA, isolation=isolation)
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
        raw.execute("SET session_replication_role = replica; UPDATE worded SET n = 8")
    one.run("UPDATE worded SET n = 2")
    two.catch_up()
    assert one.apply_results[-1].kind is ApplyStatus.APPLIED
    assert two.apply_results[-1].kind is ApplyStatus.CONFLICT
    unexplained = two.replica.applier.unexplained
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


def test_a_transaction_that_is_cancelled_while_it_rolls_back_to_a_savepoint_does_not_end_silently(cluster, monkeypatch):
    host = cluster.hosts[0]

    def cancelled(call):
        raise psycopg.errors.AdminShutdown("terminating connection due to administrator command")

    with pytest.raises(TransactionConflict, match="cancelled"), transaction.atomic(host.alias):  # noqa: PT012
        host.run("INSERT INTO worded VALUES ('a', 1)")
        with transaction.atomic(host.alias):
            monkeypatch.setattr(host.interceptor, "_try", cancelled)
            transaction.set_rollback(True, host.alias)
