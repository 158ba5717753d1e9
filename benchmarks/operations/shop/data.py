"""Generates the same rows in every run. Their text compresses about as well as prose."""

import json
import random
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import accumulate
from typing import Any, Final

from django.db import connection

from benchmarks.operations.shop.models import Customer, Event, Line, Message, Order

CUSTOMERS_PER_MEGABYTE: Final = 150
ROWS_PER_CUSTOMER: Final = {Customer: 1, Order: 4, Line: 12, Message: 2, Event: 6}
LETTERS: Final = "eeeeetttaaaoooiiinnnsssrrhhlldcumfpgwybvk"

Row = tuple[Any, ...]


class Rows:
    """Has a method for each model, which returns the values of the row with a given key."""

    def __init__(self, customers: int) -> None:
        self._customers = customers
        self._random = rng = random.Random(1)
        words = ["".join(rng.choices(LETTERS, k=rng.randint(2, 4 if rank < 100 else 10))) for rank in range(20_000)]
        words[5] += ","
        words[12] += ".\n"
        words[90] = f'"{words[90]}"'
        weights = list(accumulate(1 / rank for rank in range(1, len(words) + 1)))
        self._corpus = " ".join(rng.choices(words, cum_weights=weights, k=1_500_000))

    def of(self, model: Any) -> Iterator[Row]:
        return map(getattr(self, model._meta.model_name), range(1, ROWS_PER_CUSTOMER[model] * self._customers + 1))

    def customer(self, key: int) -> Row:
        email = f"{self._hex(3)}{key}@example.com"
        return key, email, self._text(16), self._hex(36), self._text(60), self._time(key), True

    def order(self, key: int) -> Row:
        state = "sent" if key % 50 else "open"
        note = None if key % 4 else self._text(80)
        return key, self._up_to(self._customers), self._hex(16), state, self._up_to(50_000) / 100, self._time(key), note

    def line(self, key: int) -> Row:
        return key, (key + 2) // 3, self._up_to(5000), self._text(30), self._up_to(4), self._up_to(9000) / 100

    def message(self, key: int) -> Row:
        return key, self._up_to(self._customers), self._text(40), self._text(1350), self._time(key)

    def event(self, key: int) -> Row:
        data = {"kind": "view", "path": f"/p/{self._up_to(4000):06}/", "ms": self._up_to(900), "id": self._hex(8)}
        return key, self._up_to(self._customers), self._time(key), json.dumps(data)

    def _up_to(self, limit: float) -> int:
        return 1 + int(self._random.random() * limit)

    def _text(self, mean_length: int) -> str:
        start = self._up_to(len(self._corpus) - 3 * mean_length)
        return self._corpus[start : start + mean_length // 4 + self._up_to(1.5 * mean_length)]

    def _time(self, key: int) -> str:
        return str(datetime(2024, 1, 1) + timedelta(seconds=60 * key + self._random.random()))

    def _hex(self, size: int) -> str:
        return self._random.randbytes(size).hex()


def fill(megabytes: int) -> None:
    """Create the tables and their rows on a stock backend."""
    rows = Rows(megabytes * CUSTOMERS_PER_MEGABYTE)
    load = _insert if connection.vendor == "sqlite" else _copy
    with connection.schema_editor() as editor:
        for model in ROWS_PER_CUSTOMER:
            editor.create_model(model)
            load(model._meta, rows.of(model))
    if connection.vendor == "postgresql":
        connection.connection.execute("VACUUM (FREEZE, ANALYZE)")
    connection.close()


def _insert(options: Any, rows: Iterator[Row]) -> None:
    connection.connection.execute("PRAGMA cache_size = -200000")
    placeholders = ", ".join("?" * len(options.fields))
    connection.connection.executemany(f"INSERT INTO {options.db_table} VALUES ({placeholders})", rows)


def _copy(options: Any, rows: Iterator[Row]) -> None:
    table = options.db_table
    with connection.connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
        for row in rows:
            copy.write_row(row)
    connection.connection.execute(f"SELECT setval('{table}_id_seq', max(id)) FROM {table}")
