"""Ordinary ORM reads conflict with the writes that change their results, and not with another user's.

Rule: reads by condition.
"""

from itertools import count
from uuid import UUID

import pytest
from django.db import transaction
from django.db.models import Count, Exists, Max, OuterRef, Q

from raftlog.backends.sqlite3.optimistic.lookups import MAX_FOLLOWED
from tests.backends.tickets import Doc, Link, Person, Seat, Tag, Team, Ticket, race, two_hosts

pytestmark = pytest.mark.slow

fresh = count(100)


def fill(db):
    Team.objects.using(db).create(id=1)
    for n in (1, 2):
        Tag.objects.using(db).create(id=n)
        Person.objects.using(db).create(id=n, team_id=1)
        Doc.objects.using(db).create(id=UUID(int=n))
        Seat.objects.using(db).create(row="a", number=n)
        Ticket.objects.using(db).create(id=n, user_id=n, team_id=1, number=n, slug=f"s{n}", token=UUID(int=n))


@pytest.fixture(params=["sqlite3"])
def engine(request):
    return request.param


@pytest.fixture
def hosts(engine, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), two_hosts(engine, tmp_path) as made:
        fill(made[0].name)
        yield made


def change(n):
    """Return a write to everything that belongs to user `n`."""

    def write(db):
        with transaction.atomic(db):
            value = next(fresh)
            Ticket.objects.using(db).filter(pk=n).update(title=f"t{value}")
            Doc.objects.using(db).filter(pk=UUID(int=n)).update(title=f"t{value}")
            Person.objects.using(db).filter(pk=n).update(age=value)
            Tag.objects.using(db).filter(pk=n).update(weight=value)
            Seat.objects.using(db).filter(number=n).update(price=value)
            if not Link.objects.using(db).filter(ticket=n).delete()[0]:
                Link.objects.using(db).create(id=value, ticket_id=n, tag_id=n)

    return write


OF_USER_ONE = [
    change(1),
    lambda db: Ticket.objects.using(db).create(id=9, user_id=1, team_id=1, number=9, slug="s9", token=UUID(int=9)),
    lambda db: Ticket.objects.using(db).filter(pk=9).delete(),
    lambda db: Ticket.objects.using(db).filter(pk=2).update(user=1),
    lambda db: Ticket.objects.using(db).filter(pk=2).update(user=2),
]


def titles(tickets):
    return sorted(ticket.title for ticket in tickets)


READS = {
    "key": lambda t: t.get(pk=1).title,
    "first": lambda t: t.filter(pk=1).first().title,
    "key and owner": lambda t: t.filter(pk=1, user=1).get().title,
    "UUID key": lambda t: Doc.objects.using(t.db).get(pk=UUID(int=1)).title,
    "unique text": lambda t: t.get(slug="s1").title,
    "unique UUID": lambda t: t.get(token=UUID(int=1)).title,
    "foreign key": lambda t: titles(t.filter(user=1).order_by("id")),
    "count": lambda t: t.filter(user=1).count(),
    "aggregate": lambda t: t.filter(user=1).aggregate(Max("title")),
    "values": lambda t: list(t.filter(user=1).values_list("title", flat=True).order_by("title")),
    "and a status": lambda t: titles(t.filter(user=1, status="open")),
    "unique together": lambda t: t.get(team=1, number=1).title,
    "two foreign keys": lambda t: titles(t.filter(team=1, user=1)),
    "select_related": lambda t: titles(t.filter(user=1).select_related("team")),
    "and OR": lambda t: titles(t.filter(Q(title__startswith="t") | Q(title=""), user=1)),
    "and a range": lambda t: titles(t.filter(user=1, number__range=(0, 99))),
    "exclude": lambda t: titles(t.filter(user=1).exclude(status="done", number=3)),
    "GROUP BY": lambda t: list(t.filter(user=1).values("status").annotate(Count("id"), Max("title"))),
    "many to many": lambda t: [tag.weight for tag in Ticket(pk=1).tags.using(t.db)],
    "only a range": lambda t: titles(t.filter(number__lt=2)),
    "subquery": lambda t: titles(t.filter(user__in=Person.objects.using(t.db).filter(pk=1))),
    "OR": lambda t: titles(t.filter(Q(user=1) | Q(slug="s9"))),
    "outer join": lambda t: t.select_related("user").get(slug="s1").user.age,
    "reverse join": lambda t: Person.objects.using(t.db).filter(pk=1).aggregate(Max("ticket__title")),
    "chain": lambda t: list(Link.objects.using(t.db).filter(tag=1).values_list("ticket__user__age")),
    "EXISTS": lambda t: titles(t.filter(Exists(Link.objects.filter(ticket=OuterRef("pk"))), user=1)),
    "count of a slice": lambda t: t.filter(user=1).distinct()[:5].count(),
    "union": lambda t: titles(t.filter(user=1).union(t.filter(slug="s9"))),
    "unique together, IN": lambda t: titles(t.select_for_update().filter(team=1, number__in=[1, 9])),
    "composite key": lambda t: Seat.objects.using(t.db).get(pk=("a", 1)).price,
    "UPDATE": lambda t: t.filter(team=1, number=9).update(title="x"),
    "DELETE": lambda t: Link.objects.using(t.db).filter(ticket=9).delete()[0],
}


@pytest.mark.slow
def test_a_read_conflicts_with_what_changes_it_and_not_with_other_users(hosts):
    false, missed, changes = [], [], 0
    for name, read in READS.items():

        def work(db, read=read):
            return read(Ticket.objects.using(db))

        commits, has_changed = race(hosts, work, change(2))
        assert not has_changed, name
        false += [name] * (not commits)
        for write in OF_USER_ONE:
            commits, has_changed = race(hosts, work, write)
            missed += [name] * (commits and has_changed)
            changes += has_changed
    assert (false, missed) == (["only a range"], [])
    assert changes > 2 * len(READS)


def age_of_user(db):
    return list(Ticket.objects.using(db).filter(slug="s1").values_list("user__age"))


def grow_older(db):
    Person.objects.using(db).filter(pk=1).update(age=next(fresh))


def test_a_join_is_followed_before_the_transaction_changes_its_rows(hosts):
    def work(db):
        seen = age_of_user(db)
        Ticket.objects.using(db).filter(pk=1).update(user=2)
        return seen

    assert race(hosts, work, grow_older) == (False, True)


def test_an_open_join_does_not_return_rows_that_were_not_followed(hosts):
    def work(db):
        ages = Ticket.objects.using(db).filter(team=1).values_list("user__age").iterator(1)
        first = next(ages)
        Ticket.objects.using(db).create(id=3, user_id=3, team_id=1, number=3)
        return [first, *ages]

    def after_a_write(db):
        Team.objects.using(db).create(id=2)
        return work(db)

    Person.objects.using(hosts[0].name).create(id=3)
    assert race(hosts, after_a_write, lambda db: Person.objects.using(db).filter(pk=3).update(age=1)) == (True, False)


def test_a_join_of_rows_that_were_rolled_back_still_counts(hosts):
    def work(db):
        with transaction.atomic(db):
            tickets = Ticket.objects.using(db).filter(pk=1)
            tickets.update(number=5)
            seen = Tag.objects.using(db).filter(pk__in=tickets.values("number")).count()
            transaction.set_rollback(True, db)
        return seen

    assert race(hosts, work, lambda db: Tag.objects.using(db).create(id=5)) == (False, True)


def test_a_join_from_many_rows_reads_the_whole_other_table(hosts):
    many = [Ticket(id=n, team_id=1, number=n) for n in range(10, 12 + MAX_FOLLOWED)]
    many[-1].user_id = 1
    Ticket.objects.using(hosts[0].name).bulk_create(many)

    def work(db):
        return Ticket.objects.using(db).filter(team=1).aggregate(Max("user__age"))

    assert race(hosts, work, grow_older) == (False, True)


@pytest.mark.parametrize("tags", [[1], [1, 2]])  # on PostgreSQL, several rows are sent as arrays
def test_an_insert_that_skips_duplicates_reads_only_those(hosts, tags):
    def add(db):
        links = [Link(id=next(fresh), ticket_id=1, tag_id=tag) for tag in tags]
        Link.objects.using(db).bulk_create(links, ignore_conflicts=True)

    assert race(hosts, add, change(2))[0]
    assert not race(hosts, add, lambda db: Link.objects.using(db).filter(ticket=1, tag=tags[-1]).delete())[0]


def test_a_duplicate_in_a_partial_index_is_found_in_the_whole_table(hosts):
    hosts[0].run("CREATE UNIQUE INDEX one_baby ON desk_person (age) WHERE id > 1")

    def add(db):
        Person.objects.using(db).bulk_create([Person(id=3)], ignore_conflicts=True)

    assert not race(hosts, add, lambda db: Person.objects.using(db).filter(pk=2).update(age=9))[0]


def test_a_bulk_insert_reads_nothing(hosts):
    def work(db):
        Ticket.objects.using(db).filter(user=1).count()
        Ticket.objects.using(db).bulk_create([Ticket(id=n, team_id=1, number=n) for n in (7, 8)])

    assert race(hosts, work, change(2))[0]


def test_many_keys_do_not_conflict_by_chance(hosts):
    """The read keys and those that 47 other commits write form 1.7 million pairs, and span several checkpoints."""
    mine = range(1_000, 1_900, 3)

    def work(db):
        tickets = Ticket.objects.using(db)
        conditions = Q(pk__in=mine), Q(team=1, number__in=mine), Q(slug__in=[f"s{n}" for n in mine]), Q(user__in=mine)
        return [tickets.filter(condition).count() for condition in conditions]

    def write(db):
        for start in range(1_001, 1_048):
            numbers = [n for n in range(start, 1_700, 47) if n not in mine]
            Ticket.objects.using(db).bulk_create([Ticket(id=n, team_id=1, number=n, slug=f"s{n}") for n in numbers])

    assert race(hosts, work, write) == (True, False)


def test_a_lookup_conflicts_with_the_removal_of_its_index(hosts):
    """From then on, writes no longer update its versions."""
    hosts[0].run("CREATE UNIQUE INDEX by_age ON desk_person (age, id)")

    def work(db):
        return Person.objects.using(db).filter(age=7).count()

    def write(db):
        hosts[1].run("DROP INDEX by_age")
        Person.objects.using(db).filter(pk=1).update(age=7)

    assert race(hosts, work, grow_older) == (True, False)
    assert race(hosts, work, write) == (False, True)
