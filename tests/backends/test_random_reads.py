"""Random queries race with random writes. If a query's result has changed, its transaction must not commit.

For a longer run: RAFTLOG_READ_SEEDS=100 pytest tests/backends/test_random_reads.py

Rule: reads by condition.
"""

import os
import random
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from uuid import UUID

import pytest
from django.db import DatabaseError, IntegrityError, connections, transaction
from django.db.models import Case, Count, Exists, F, FilteredRelation, Max, OuterRef, Q, Subquery, When

from raftlog.backends.sqlite3.apply.versions import WrittenValues
from raftlog.backends.sqlite3.optimistic import lookups
from raftlog.backends.sqlite3.schema import table_schema as schema
from raftlog.sql import conditions
from tests.backends.tickets import Link, Person, Tag, Team, Ticket, race, two_hosts
from tests.seeds import seeds

SEEDS = int(os.environ.get("RAFTLOG_READ_SEEDS", "1"))
RACES = 250  # for each seed

IDS = [1, 2, 3, 4]
VALUES = {
    Team: {"name": ["a", "b", "1"]},
    Person: {"team_id": [*IDS, None], "boss_id": [*IDS, None], "age": IDS},
    Tag: {"word": ["a", "A", "b", "B"], "weight": IDS},
    Ticket: {
        "user_id": [*IDS, None],
        "team_id": IDS,
        "number": IDS,
        "status": ["a", "b", "1"],
        "slug": ["a", "b", "c", "1", None],
        "token": [*(UUID(int=n) for n in IDS), None],
        "title": ["a", "b"],
    },
    Link: {"ticket_id": IDS, "tag_id": IDS},
}
RELATIONS = {
    Team: {"person": Person, "ticket": Ticket},
    Person: {"team": Team, "boss": Person, "ticket": Ticket},
    Tag: {"ticket": Ticket, "link": Link},
    Ticket: {"user": Person, "team": Team, "tags": Tag},
    Link: {"ticket": Ticket, "tag": Tag},
}
T, P = '"desk_ticket"', '"desk_person"'
RAW = [
    f'SELECT {T}."title", {T}."id" FROM {T} WHERE {T}."user_id" = %s',
    f'SELECT {T}."title", {T}."id" FROM {T} WHERE {T}."status" IN (%s, %s)',
    f'SELECT {T}."id" FROM {T} WHERE {T}."id" = %s AND {T}."number" > 1 OR {T}."number" = %s',
    f'SELECT {T}."id" FROM {T} WHERE (number > 1) BETWEEN false AND {T}."id" = %s',
    f'SELECT {T}."id" FROM {T} WHERE CASE WHEN true AND {T}."id" = %s AND true THEN false ELSE true END',
    f'SELECT {T}."id", v."title" FROM {T} JOIN "all_tickets" AS v ON true WHERE {T}."id" = %s',
    f'SELECT {T}."id", (SELECT max(number) FROM desk_ticket) FROM {T} WHERE {T}."id" = %s',
    f'SELECT {T}."id", age FROM {T} LEFT JOIN {P} ON {T}."user_id" = {P}."id" AND {T}."id" = %s',
    f'SELECT {T}."id", age FROM {T} RIGHT JOIN {P} ON {T}."user_id" = {P}."id" AND {P}."id" = %s',
    f'SELECT {T}."id", age FROM {T} FULL JOIN {P} ON {T}."user_id" = {P}."id" WHERE {P}."id" = %s OR age IS NULL',
    f'SELECT {T}."id", age FROM {T} JOIN {P} ON {T}."status" = {P}."id" WHERE {P}."id" = %s',
    f'SELECT {T}."id", age FROM {T}, {P} WHERE {T}."id" = %s',
    f'SELECT {T}."id" FROM {T} WHERE {T}."id" IN (SELECT {P}."age" FROM {P} WHERE {P}."id" = %s UNION SELECT 2)',
    f'WITH {T} AS (SELECT 1 AS id, age FROM {P}) SELECT age FROM {T} WHERE {T}."id" = %s',
    f'SELECT weight FROM "desk_tag" JOIN {T} ON "desk_tag"."word" = {T}."status" WHERE {T}."id" = %s',
]


class Generator:
    """Its queries and writes are functions of a database alias, which do the same each time that they are called."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.pick = self.rng.choice
        self.used = []  # the models of the last query

    def path(self, model, depth):
        """Return a field up to `depth` relations away, and its possible values."""
        prefix = ""
        for _ in range(depth):
            name, model = self.pick(list(RELATIONS[model].items()))
            prefix += f"{name}__"
            self.used.append(model)
        name, values = self.pick([("id", IDS), *VALUES[model].items()])
        return prefix + name, [value for value in values if value is not None]

    def comparison(self, model, depth):
        name, values = self.path(model, self.pick([0, 0, 0, 1, 1, 2]))
        kinds = ["exact"] * 6 + ["in", "in", "gt", "isnull", "in" if name.endswith("id") else "range"]
        kind = self.pick(kinds + ["F", "subquery", "exists"] * (values == IDS and depth > 0))
        if kind in ("subquery", "exists"):
            other = self.pick(list(VALUES))
            inner, column = self.filtered(other, depth - 1), self.number(other)
            if kind == "subquery":
                return Q(**{f"{name}__in": inner.values(column)})
            return Q(Exists(inner.filter(**{column: OuterRef(self.number(model))})))
        if kind == "F":
            return Q(**{name: F(self.number(model))})
        pair = [self.pick(values), self.pick(values)]
        value = {"in": pair, "range": sorted(pair), "isnull": self.pick([True, False])}.get(kind, pair[0])
        return Q(**{f"{name}__{kind}": value})

    def number(self, model):
        return self.pick(["id", *(name for name, values in VALUES[model].items() if 1 in values)])

    def condition(self, model, depth):
        kind = self.pick(["one"] * 4 + ["and", "and", "or", "or", "not"]) if depth else "one"
        if kind == "one":
            return self.comparison(model, depth)
        left, right = self.condition(model, depth - 1), self.condition(model, depth - 1)
        return {"and": left & right, "or": left | right, "not": left & ~right}[kind]

    def filtered(self, model, depth):
        self.used.append(model)
        return model.objects.filter(self.condition(model, depth))

    def query(self):
        self.used = []
        if self.rng.random() < 0.25:
            return self.pick([self.raw] * 4 + [self.insert])()
        model = self.pick([*VALUES, Ticket])
        rows = self.filtered(model, 2)
        fields = ["id", *(self.path(model, self.pick([0, 1, 1, 2]))[0] for _ in range(2))]
        fields = [name for name in dict.fromkeys(fields) if not name.endswith("word")]  # its order would have ties
        kind = self.pick(["rows"] * 4 + ["slice", "count", "group", "subquery", "case", "relation", "union", "write"])
        if kind == "count":
            return lambda db: rows.using(db).values(*fields).distinct().count()
        if kind == "write":
            name = self.pick([name for name in ("age", "weight", "title", "name") if name in VALUES[model]] or [None])
            return lambda db: rows.using(db).update(**{name: F(name)}) if name else rows.using(db).delete()[0]
        rows, extra = self.annotation(kind, model, rows)
        if extra is not None:
            rows, fields = rows.annotate(extra=extra), [*fields, "extra"]
        rows = rows.values_list(*fields)
        if kind == "union":
            rows = rows.union(self.filtered(model, 1).values_list(*fields))
        elif kind == "slice":
            rows = rows.order_by(*fields)[1:3]
        return lambda db: Counter(rows.using(db))

    def annotation(self, kind, model, rows):
        relation, other = self.pick(list(RELATIONS[model].items()))
        extra = None
        if kind == "group":
            self.used.append(other)
            extra = self.pick([Count, Max])(f"{relation}__{self.number(other)}")
        elif kind == "subquery":
            inner = self.filtered(other, 0).filter(**{self.number(other): OuterRef(self.number(model))})
            extra = Subquery(inner.order_by("id").values(self.number(other))[:1])
        elif kind == "case":
            extra = Case(When(self.condition(model, 0), then=1), default=0)
        elif kind == "relation":
            self.used.append(other)
            condition = Q(**{f"{relation}__{self.number(other)}": self.pick(IDS)})
            rows, extra = rows.annotate(z9=FilteredRelation(relation, condition=condition)), F("z9__id")
        return rows, extra

    def raw(self):
        self.used = [Ticket, Ticket, Person, Tag]
        sql = self.pick(RAW + RAW[:2] * 3)
        parameters = [self.pick([*IDS, "1", "2", " 1", 1.0, 2.0, True, None, "a"]) for _ in range(sql.count("%s"))]

        def run(db):
            with suppress(DatabaseError), transaction.atomic(db), connections[db].cursor() as cursor:
                cursor.execute(sql, parameters)  # PostgreSQL refuses some of the types
                return Counter(cursor.fetchall())

        return run

    def insert(self):
        self.used = [Link]
        parameters = [self.pick(IDS) for _ in range(3)]
        into = 'INTO "desk_link" ("id", "ticket_id", "tag_id") VALUES (%s, %s, %s)'

        def run(db):
            is_sqlite = connections[db].vendor == "sqlite"
            with connections[db].cursor() as cursor:
                sql = f"INSERT OR IGNORE {into}" if is_sqlite else f"INSERT {into} ON CONFLICT DO NOTHING"
                cursor.execute(sql, parameters)
                return cursor.rowcount

        return run

    def write(self, model, key=None):
        """Return a function that adds a row if it is missing, and otherwise changes or deletes it."""
        key, deletes = key or self.pick(IDS), self.rng.random() < 0.15
        row = {name: self.pick(values) for name, values in VALUES[model].items()}
        changes = dict(self.rng.sample(list(row.items()), self.rng.randint(1, min(2, len(row)))))

        def run(db):
            rows = model.objects.using(db)
            if not rows.filter(pk=key).exists():
                rows.bulk_create([model(id=key, **row)], ignore_conflicts=deletes)
            elif deletes and model in (Ticket, Link):
                rows.filter(pk=key).delete()
            else:
                rows.filter(pk=key).update(**changes)

        return lambda db: attempt(db, run)

    def work(self):
        """Return a query, which may have writes of its own transaction around it, or be rolled back."""
        query = self.query()
        before, after = (self.write(self.pick(self.used)) if self.rng.random() < 0.15 else str for _ in range(2))
        rolls_back = self.rng.random() < 0.15

        def run(db):
            with transaction.atomic(db):
                results = [before(db), query(db), after(db)]
                transaction.set_rollback(rolls_back, db)
            return [result for result in results if result is not db]

        return run


def attempt(db, write):
    try:
        with transaction.atomic(db):
            write(db)
    except IntegrityError:
        return False
    return True


def outcomes(hosts, seed):
    """Yield (commits, has_changed) for each race."""
    generator, db = Generator(seed), hosts[0].name
    for model in (Team, Person, Tag):
        model.objects.using(db).bulk_create([model(id=key) for key in IDS])
    for model in [*VALUES] * 2:
        for key in IDS:
            generator.write(model, key)(db)
    for _ in range(RACES):
        work, write = generator.work(), generator.write(generator.pick(generator.used))
        yield race(hosts, work, write, catches_up=generator.pick([True, False]))


@pytest.mark.seeds
@pytest.mark.parametrize("seed", seeds(SEEDS))
def test_no_conflict_is_missed(seed, tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), two_hosts("sqlite3", tmp_path) as hosts:
        found = list(outcomes(hosts, seed))
    assert (True, True) not in found, f"race {found.index((True, True))}"
    assert found.count((False, True)) > RACES // 20
    assert found.count((True, False)) > RACES // 5


def _only_new_values(self, table_schema, images, add=WrittenValues.add):
    add(self, table_schema, images[-1:])


def _all_joins_inner(items, joins=conditions._joins):
    return [(table, on, False) for table, on, _ in joins(items)]


def _first_branch(branches, either=conditions.Either):
    return either(branches[:1])


def _first_row(self, *arguments, select=lookups._Execution._select):
    return (rows := select(self, *arguments)) and rows[:1]


def _without_collations(self, name, load=schema.Schema._load):
    table = load(self, name)
    comparable = table.comparable | ({"word": str} if "word" in table.positions else {})
    return replace(table, comparable=comparable, indexes=[(each.columns, False) for each in self.indexes(name)])


MISTAKES = {
    "old values get no version": (WrittenValues, "add", _only_new_values),
    "an outer join limits its left side": (conditions, "_joins", _all_joins_inner),
    "OR has one branch": (conditions, "Either", _first_branch),
    "a join is followed from one row": (lookups._Execution, "_select", _first_row),
    "parameters have any type": (lookups, "are_exact", lambda *_: True),
    "collations are ignored": (schema.Schema, "_load", _without_collations),
}


@pytest.mark.long("planted-bugs")
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_in_the_analysis_is_found(mistake, monkeypatch, tmp_path, django_db_blocker):
    monkeypatch.setattr(*MISTAKES[mistake])
    monkeypatch.setattr(lookups, "analyse", conditions.analyse.__wrapped__)  # without the cache
    for seed in range(10):
        (directory := tmp_path / str(seed)).mkdir()
        with django_db_blocker.unblock(), two_hosts("sqlite3", directory) as hosts:
            if (True, True) in outcomes(hosts, seed):
                return
    pytest.fail("no conflict was missed")
