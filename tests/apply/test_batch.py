"""An entry gets the same apply result in any batch as alone."""

import os
import random
from contextlib import closing

import pytest

from raftlog.apply.state_machine import Mode
from raftlog.apply.transactions.write_set import Deletes, Inserts, Updates
from raftlog.raft.server.ports import APPLIED
from tests.apply.log import apply_all, changing, dump, empty, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item, Order, Shelf
from tests.marks import exhaustive
from tests.seeds import seeds

SEEDS = int(os.environ.get("RAFTLOG_BATCH_SEEDS", "30"))
LENGTH = 14


def log_of(changes):
    """Return a log with one transaction for each (model, step). Each has seen the entry before it."""
    log = opened()
    for model, step in changes:
        log.add(changing(model, step, base=len(log.payloads)))
    return log.payloads


def item(pk, name, stock=0):
    return Item, Inserts(0, [[pk, name, stock]])


def order(pk, item_id):
    return Order, Inserts(0, [[pk, item_id, 1, "2024-01-01 00:00:00"]])


def shelf(pk, code, above=None, item_name=None):
    return Shelf, Inserts(0, [[pk, code, above, item_name]])


def delete(model, pk):
    return model, Deletes(0, [[pk, b""]])


def rename_item(pk, name):
    return Item, Updates(0, [1], [[pk, b"", name]])


# Each change, and whether it is applied. Several break a foreign key that the next one would repair.
VIOLATE_AND_REPAIR = [
    (order(1, 100), False),
    (item(100, "late"), True),
    (order(2, 100), True),
    (delete(Item, 100), False),  # it has an order
    (item(100, "again"), False),  # it still exists
    (shelf(1, "a", above=2), False),
    (shelf(2, "b", above=2), True),  # on itself
    (shelf(3, "c", item_name="late"), True),
    (rename_item(100, "early"), False),
    (item(101, "late"), False),
]


@pytest.mark.parametrize("sizes", [(), [1] * 13, [4, 2, 2, 2, 2], [3, 2, 2, 2, 2, 2], [5, 1, 7], [8, 5]], ids=str)
def test_a_violation_that_the_next_entry_repairs_is_a_violation(sqlite, sizes):
    changes, expected = zip(*VIOLATE_AND_REPAIR, strict=True)
    outcomes, _ = run(log_of(changes), sizes)
    assert tuple(outcome.status == APPLIED for outcome in outcomes[1:]) == expected


def random_entries(rng: random.Random) -> list[bytes]:
    """Entries about few rows, so that many break or repair a reference of another one. Some are repeated."""
    changes = []
    for number in range(LENGTH):
        pk, other, name = rng.randint(1, 3), rng.randint(1, 3), rng.choice("ab")
        choices = [
            item(pk, name, other - 2),
            shelf(pk, str(number), above=rng.choice([None, other])),
            shelf(pk, "x", item_name=name),
            order(pk, other),
            delete(rng.choice([Item, Shelf, Order]), pk),
            rename_item(pk, name),
        ]
        changes.append(rng.choice(choices))
    payloads = log_of(changes)
    return payloads + rng.sample(payloads[3:], 2)


def cut(rng: random.Random, length: int) -> list[int]:
    sizes = []
    while sum(sizes) < length:
        sizes.append(rng.choice([1, 1, 2, 3, 5, 8]))
    return sizes


def run(payloads, sizes=(), mode=None):
    empty()
    with closing(new_machine("default")) as machine:
        if mode is not None:
            machine.first_mode = lambda: mode
        outcomes = apply_all(machine, payloads, sizes)
    return outcomes, dump()


@pytest.mark.seeds
@pytest.mark.parametrize("seeds", [seeds(5), *exhaustive(*(seeds(5, first) for first in range(5, SEEDS, 5)))], ids=str)
def test_all_ways_to_cut_a_log_give_the_same_outcomes_and_databases(sqlite, seeds):
    """The oracle runs each entry in a transaction of its own, whose COMMIT decides the result."""
    for seed in seeds:
        compare_cuts(random.Random(seed))


def compare_cuts(rng):
    payloads = random_entries(rng)
    alone = run(payloads, [1] * len(payloads), Mode.SINGLE)
    assert alone[0]
    for sizes in ((), [1] * len(payloads), cut(rng, len(payloads)), cut(rng, len(payloads))):
        assert run(payloads, sizes) == alone, sizes
    assert run(payloads, (), Mode.GUARDED) == alone
