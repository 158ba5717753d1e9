"""Two hosts of either engine with a small help desk, for the tests of what a query counts as having read."""

# ruff: noqa: DJ001, DJ008

import sys
from contextlib import closing, contextmanager
from itertools import count

from django.apps import AppConfig
from django.apps.registry import Apps
from django.db import IntegrityError, models, transaction

from raftlog.exceptions.database import TransactionConflict
from tests.backends import cluster as sqlite
from tests.backends import postgresql

_NOCASE = "CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
_notes = count()
_apps = Apps([AppConfig("desk", sys.modules[__name__])])  # reverse relations need an installed app


class Base(models.Model):
    id = models.BigIntegerField(primary_key=True)  # given keys in an automatic column would count as reading the table

    class Meta:
        abstract = True
        app_label = "desk"
        apps = _apps


class Team(Base):
    name = models.CharField(max_length=20, db_index=True, default="")


class Person(Base):
    team = models.ForeignKey(Team, models.CASCADE, null=True)
    boss = models.ForeignKey("self", models.SET_NULL, null=True)
    age = models.IntegerField(default=0)


class Tag(Base):
    word = models.CharField(max_length=20, db_collation="nocase", db_index=True, default="")
    weight = models.IntegerField(default=0)


class Ticket(Base):
    user = models.ForeignKey(Person, models.CASCADE, null=True)
    team = models.ForeignKey(Team, models.CASCADE)
    number = models.IntegerField()
    status = models.CharField(max_length=9, db_index=True, default="open")
    slug = models.SlugField(unique=True, null=True)
    token = models.UUIDField(unique=True, null=True)
    title = models.CharField(max_length=20, default="")
    tags = models.ManyToManyField(Tag, through="Link")

    class Meta(Base.Meta):
        unique_together = (("team", "number"),)


class Link(Base):
    ticket = models.ForeignKey(Ticket, models.CASCADE)
    tag = models.ForeignKey(Tag, models.CASCADE)

    class Meta(Base.Meta):
        unique_together = (("ticket", "tag"),)


class Doc(Base):
    id = models.UUIDField(primary_key=True)
    title = models.CharField(max_length=20, default="")


class Seat(models.Model):
    pk = models.CompositePrimaryKey("row", "number")
    row = models.CharField(max_length=9)
    number = models.IntegerField()
    price = models.IntegerField(default=0)

    class Meta:
        app_label = "desk"
        apps = _apps


class Note(Base):
    pass


@contextmanager
def two_hosts(engine, directory):
    cluster = (
        sqlite.SQLiteBackendCluster(directory, 2)
        if engine == "sqlite3"
        else postgresql.PostgreSQLBackendCluster(2, isolation="serializable")
    )
    with closing(cluster):
        one, two = cluster.hosts
        if engine == "postgresql":
            one.run(_NOCASE)
        with one.connection.schema_editor() as editor:
            for model in (Team, Person, Tag, Ticket, Link, Doc, Seat, Note):
                editor.create_model(model)
        one.run('CREATE VIEW "all_tickets" AS SELECT * FROM desk_ticket')
        two.catch_up()
        yield one, two
        cluster.assert_equal()


def race(hosts, work, write, *, catches_up=False):
    """Run `work` in a transaction that also adds a note, while the other host commits `write`. Both take an alias.

    Returns whether the transaction committed, and whether `work` gives another result if it runs after `write`. With
    `catches_up`, the transaction's host applies `write` before the note is added.
    """
    one, two = hosts
    for host in hosts:
        host.catch_up()
    has_changed = False
    try:
        with transaction.atomic(one.name):
            seen = work(one.name)
            write(two.name)
            with transaction.atomic(two.name):
                has_changed = work(two.name) != seen
                transaction.set_rollback(True, two.name)
            if catches_up and not one.holds_locks:
                one.catch_up()
            Note.objects.using(one.name).create(id=next(_notes))
    except TransactionConflict, IntegrityError:
        return False, has_changed
    return True, has_changed
