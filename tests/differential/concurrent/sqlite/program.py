"""Writes the program of a seed. play.py describes the kinds of steps."""

import random
from typing import Final

from tests.differential.steps import Step

STEPS: Final = 60

READS: Final = (
    "list(Item.objects.order_by('id'))",
    "Item.objects.filter(pk={key}).first()",
    "Item.objects.get(name={name!r})",
    "Item.objects.last()",
    "Item.objects.filter(count__gt=0).count()",
    "Note.objects.filter(item_id={key}).exists()",
    "Event.objects.last()",
    "list(Event.objects.filter(id__gt={key} - 1).order_by('id'))",
    "list(Item.objects.select_for_update().filter(pk={key}))",
    "sql('SELECT * FROM plain ORDER BY id')",
    "sql('SELECT (SELECT sum(count) FROM item), (SELECT max(id) FROM event)')",
)
# These begin with a write, so they wait for whoever has the lock.
WRITES: Final = (
    "Item.objects.create(name={name!r})",
    "Item.objects.create(pk={far}, name={name!r})",
    "Item.objects.filter(pk={key}).update(count=F('count') + 1)",
    "Item.objects.filter(name={name!r}, count__gt=0).update(count=F('count') - {number})",
    "Item.objects.filter(name={name!r}).update(count={number})",
    "Item.objects.filter(count__gt=0).update(count=F('count') - 1)",
    "Item.objects.filter(pk={key}).update(name={name!r})",
    "Item.objects.bulk_create([Item(name={name!r}), Item(name={other!r})], ignore_conflicts=True)",
    "saved(Item(pk={key}, name={name!r}, count={number}))",
    "Note.objects.create(item_id={key})",
    "Event.objects.create(text={name!r})",
    "saved(Event(text={name!r}))",
    "Event.objects.create(pk={far}, text={name!r})",
    "Event.objects.bulk_create([Event(text={name!r}), Event(text={other!r})])",
    "Event.objects.filter(id__gte={key}).delete()",
    "Sale.objects.create(amount={number})",
    "sql('INSERT INTO event (text) VALUES (%s)', {name!r})",
    "sql('INSERT INTO event (text) SELECT name FROM item WHERE count > 0 ORDER BY id')",
    "sql('INSERT INTO sale (amount) VALUES (%s) RETURNING id', {number})",
    "sql('INSERT INTO item (name, count) VALUES (%s, 0) ON CONFLICT (name) DO UPDATE SET count = count + 1"
    " RETURNING id', {name!r})",
    "sql('INSERT INTO plain (value) VALUES (%s)', {number})",
    "sql('INSERT INTO plain VALUES (%s, %s)', {key}, {number})",
    "sql('DELETE FROM plain WHERE id = (SELECT max(id) FROM plain)')",
)
READS_THEN_WRITES: Final = (
    "Item.objects.get_or_create(name={name!r})",
    "saved(Item.objects.get(pk={key}), count={number})",
    "atomically(lambda: saved(item := Item.objects.get(pk={key}), count=item.count + 1))",
    "atomically(lambda: Event.objects.create(text=str(Event.objects.count())))",
    "Item.objects.filter(pk={key}).delete()",
)
CONNECTS: Final = tuple(
    f"connect(conn_max_age={age}, transaction_mode={mode!r})"
    for age in (0, None)
    for mode in (None, None, "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
)
BEGINS: Final = ("block('BEGIN')", "block('BEGIN IMMEDIATE')", "block('BEGIN EXCLUSIVE')")

# The weight, the kind and the texts of each group of steps.
GROUPS: Final = (
    (22, "code", READS),
    (22, "code", WRITES),
    (4, "code", (*READS_THEN_WRITES, "Item.objects.update_or_create(name={name!r}, defaults=dict(count={number}))")),
    (5, "start", READS_THEN_WRITES),
    (9, "begin", ("atomic()",)),
    (3, "begin", BEGINS),
    (18, "commit", ("",)),
    (5, "rollback", ("",)),
    (9, "boundary", ("request()", "request()", "close_old_connections()")),
    (2, "boundary", CONNECTS),
    (2, "timeout", (*WRITES, *(f"{begin}.__enter__()" for begin in BEGINS[1:]))),
)
SLEEPS: Final = 0.05  # the share of programs in which more time passes than a read may lag


def program(seed: int) -> list[Step]:
    """Each seed has its own weights and a subset of the texts, so that rare combinations are common in some."""
    rng = random.Random(f"concurrent sqlite3 {seed}")
    hosts = sorted(rng.sample(range(3), rng.choice((2, 3, 3))))
    weights = [weight * rng.choice((0.3, 1, 1, 2)) for weight, _, _ in GROUPS]
    groups = [(kind, rng.sample(texts, rng.randint(len(texts) // 3 + 1, len(texts)))) for _, kind, texts in GROUPS]
    steps = [Step("boundary", rng.choice(CONNECTS), host=host) for host in hosts]
    for kind, texts in rng.choices(groups, weights, k=STEPS):
        name, other = rng.sample("abcde", 2)
        values = {"key": rng.randint(1, 4), "far": rng.randint(3, 20), "number": rng.randint(0, 3)}
        steps.append(Step(kind, rng.choice(texts).format(name=name, other=other, **values), host=rng.choice(hosts)))
    if rng.random() < SLEEPS:
        steps.insert(rng.randrange(STEPS // 3, STEPS), Step("sleep", "1.05"))
    return steps
