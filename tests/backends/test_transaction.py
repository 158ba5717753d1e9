"""Several hosts write at once, and apply the log at their own pace. All end with the same rows, and lose none."""

import random

import pytest
from django.db import DatabaseError, models, transaction

from raftlog.apply.transactions.results import ApplyStatus
from tests.backends.things import Thing, cluster, things
from tests.marks import exhaustive
from tests.seeds import seeds

__all__ = ["cluster"]  # the fixture


def test_auto_increment_keys_follow_each_other_even_on_hosts_that_are_behind(cluster):
    for number in range(40):
        host = cluster.hosts[number % 3]
        assert things(host).create(name=f"t{number}").pk == number + 1
        assert things(host).get(pk=number + 1).name == f"t{number}"
    cluster.assert_equal()
    assert {apply_result.kind for apply_result in cluster.hosts[0].apply_results} == {ApplyStatus.APPLIED}
    assert things(cluster.hosts[1]).count() == 40


def test_a_table_without_a_counter_gets_its_keys_from_sqlite(cluster):
    class Loose(models.Model):
        id = models.AutoField(primary_key=True)

        class Meta:
            app_label = "tests_backends"
            db_table = "loose"
            managed = False

        def __str__(self):
            return f"loose {self.pk}"

    host = cluster.hosts[0]
    host.run("CREATE TABLE loose (id integer PRIMARY KEY)")
    assert [Loose.objects.using(host.name).create().pk for _ in range(2)] == [1, 2]
    cluster.assert_equal()


def test_a_remade_table_keeps_its_counter(cluster):
    host = cluster.hosts[0]
    last = max(things(host).create().pk for _ in range(3))
    things(host).all().delete()
    field = models.IntegerField(default=7)
    field.set_attributes_from_name("size")
    with host.connection.schema_editor() as editor:
        editor.add_field(Thing, field)
    things(cluster.hosts[1])
    cluster.hosts[1].catch_up()
    assert cluster.hosts[1].run("SELECT seq FROM sqlite_sequence WHERE name = 'thing'")[0][0] >= last
    cluster.assert_equal()


def test_increments_from_all_hosts_add_up(cluster):
    pk = things(cluster.hosts[0]).create(rank=0).pk
    rng = random.Random(7)
    done = 0
    for _ in range(60):
        host = rng.choice(cluster.hosts)
        if rng.random() < 0.5:
            host.catch_up()
        if not things(host).filter(pk=pk).exists():
            continue
        assert things(host).filter(pk=pk).update(rank=models.F("rank") + 1) == 1
        done += 1
    cluster.assert_equal()
    assert things(cluster.hosts[0]).get(pk=pk).rank == done


@pytest.mark.seeds
@pytest.mark.parametrize("seed", [*seeds(2), *exhaustive(*seeds(4, first=2))])
def test_random_transactions_leave_equal_rows_on_all_hosts(cluster, seed):
    """A serial run gives the same rows: a third database applies each entry in the order of the log."""
    rng = random.Random(seed)
    committed = failed = 0
    for _ in range(60):
        host = rng.choice(cluster.hosts)
        if rng.random() < 0.3:
            host.catch_up(rng.randint(len(host.apply_results), len(cluster.entries)))
        try:
            with transaction.atomic(host.name):
                for _ in range(rng.randint(1, 4)):
                    random_statement(rng, host)
            committed += 1
        except DatabaseError:
            failed += 1
    cluster.assert_equal()
    assert committed > 10
    refused = [
        apply_result for apply_result in cluster.hosts[0].apply_results if apply_result.kind is not ApplyStatus.APPLIED
    ]
    assert len(refused) <= failed  # each refused entry was told to its transaction


def rolled_back_half_of_the_time(host, name, number):
    with transaction.atomic(host.name):
        host.run("INSERT INTO plain VALUES (%s, %s)", number, name)
        if number % 2:
            transaction.set_rollback(True, using=host.name)


STATEMENTS = [
    lambda host, name, number: things(host).create(name=name, rank=number),
    lambda host, name, number: things(host).filter(rank__lt=number).update(rank=models.F("rank") + 1),
    lambda host, name, number: things(host).filter(pk=number).delete(),
    lambda host, name, number: things(host).get_or_create(name=name, defaults={"rank": number}),
    lambda host, name, number: things(host).filter(name=name).update(name=None),
    lambda host, name, number: host.run("INSERT INTO parent (name, rank) VALUES (%s, %s)", name, number),
    lambda host, name, number: host.run("INSERT INTO child (parent_id) SELECT id FROM parent WHERE rank < %s", number),
    lambda host, name, number: host.run(
        "DELETE FROM child WHERE parent_id IN (SELECT id FROM parent WHERE rank > %s)", number
    ),
    lambda host, name, number: host.run(
        "DELETE FROM parent WHERE name = %s AND id NOT IN (SELECT parent_id FROM child)", name
    ),
    lambda host, name, number: host.run("REPLACE INTO pair VALUES (%s, %s, %s)", number % 5, name, number / 7),
    lambda host, name, number: host.run(
        "INSERT OR REPLACE INTO worded VALUES (%s, (SELECT count(*) FROM plain))", name
    ),
    rolled_back_half_of_the_time,
]


def random_statement(rng, host):
    rng.choice(STATEMENTS)(host, f"n{rng.randint(0, 9)}", rng.randint(0, 30))


def test_triggers_of_a_table_that_another_host_took_away_do_not_come_back(cluster):
    """DROP TRIGGER does not find such triggers, ALTER TABLE fails on them, and a new table of that name revives
    them."""
    one, other = cluster.hosts[:2]
    one.run("CREATE TABLE wagon (id integer PRIMARY KEY, a integer)")
    other.catch_up()
    other.run("INSERT INTO wagon VALUES (1, 2)")
    one.catch_up()
    one.run("ALTER TABLE wagon RENAME TO coach")
    other.catch_up()
    assert other.run("SELECT count(*) FROM coach") == [(1,)]  # the other host has read the new schema
    other.run("INSERT INTO coach VALUES (2, 3)")
    one.catch_up()
    one.run("CREATE TABLE wagon (b text)")
    other.catch_up()
    other.run("INSERT INTO wagon VALUES ('once')")
    other.run("ALTER TABLE wagon RENAME COLUMN b TO c")
    other.run("DROP TABLE coach")
    other.run("ALTER TABLE wagon RENAME TO coach")
    other.run("UPDATE coach SET c = 'twice'")
    cluster.assert_equal()
    assert {apply_result.kind for apply_result in one.apply_results} == {ApplyStatus.APPLIED}
    assert one.run("SELECT c FROM coach") == [("twice",)]
