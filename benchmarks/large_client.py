"""The application of large.py. It reads one call per line, as JSON, and answers with one line."""

from __future__ import annotations

import gc
import json
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Final

import django
from django.db import connection, migrations, models
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from django.utils import timezone

APP: Final = "large"
CUSTOMERS: Final = 1_000
WRITE_INTERVAL: Final = 0.5  # seconds between two writes of the other host
IDLE_TABLES: Final = 300


def _model(name: str, /, **fields: Any) -> migrations.CreateModel:
    return migrations.CreateModel(name, [("id", models.BigAutoField(primary_key=True)), *fields.items()])


def _customer() -> Any:
    return models.ForeignKey(f"{APP}.Customer", models.CASCADE)


# An order takes about 200 bytes.
FIRST: Final = [
    _model("Customer", name=models.CharField(max_length=50)),
    _model("Note", text=models.CharField(max_length=50)),
    _model(
        "Order",
        customer=_customer(),
        reference=models.CharField(max_length=20),
        status=models.CharField(max_length=10),
        amount=models.IntegerField(),
        placed_at=models.DateTimeField(),
        text=models.TextField(),
    ),
    migrations.AddIndex("order", models.Index(fields=["placed_at"], name="by_time")),
]
MIGRATIONS: Final = {
    "add_null": migrations.AddField("order", "gift", models.IntegerField(null=True)),
    "drop_index": migrations.RemoveIndex("order", "by_time"),
    "max_length": migrations.AlterField("order", "reference", models.CharField(max_length=40)),
    "add_index": migrations.AddIndex("order", models.Index(fields=["amount"], name="by_amount")),
    "rewrite": migrations.AlterField("order", "amount", models.BigIntegerField()),
}


class Application:
    """Its public methods are the calls."""

    def __init__(self) -> None:
        self._state = ProjectState()
        for operation in FIRST:
            operation.state_forwards(APP, self._state)
        self._work: Callable[[], object] = gc.collect
        self._has_ended = threading.Event()
        self._writes: list[tuple[float, str]] = []  # seconds, and the error or ""
        self._writer = threading.Thread()

    def create(self, rows: int) -> None:
        """Make the tables and their rows, on a stock backend."""
        self._migration("first", FIRST, ProjectState())()
        numbers = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {}) SELECT"
        if connection.vendor == "sqlite":
            padded, moment = "printf('%0{}d', n)", "datetime(1600000000 + n, 'unixepoch')"
        else:
            padded, moment = "lpad(n::text, {}, '0')", "to_timestamp(1600000000 + n)"
        with connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO large_customer (name) {numbers.format(CUSTOMERS)} {padded.format(20)} FROM s")
            cursor.execute(
                "INSERT INTO large_order (customer_id, reference, status, amount, placed_at, text) "
                f"{numbers.format(rows)} 1 + n / {rows // CUSTOMERS + 1}, {padded.format(13)}, 'new', n % 9973, "
                f"{moment}, {padded.format(120)} FROM s WHERE n <= {rows}"
            )
            cursor.execute("PRAGMA journal_mode = WAL" if connection.vendor == "sqlite" else "VACUUM ANALYZE")

    def create_idle(self) -> None:
        columns = "id bigint PRIMARY KEY, name text UNIQUE, customer_id bigint REFERENCES large_customer (id)"
        with connection.schema_editor() as editor:
            for n in range(IDLE_TABLES):
                editor.execute(f"CREATE TABLE large_idle{n} ({columns} DEFERRABLE INITIALLY DEFERRED)")

    def _migration(self, name: str, operations: list[Any], state: ProjectState) -> Callable[[], object]:
        migration, executor = migrations.Migration(name, APP), MigrationExecutor(connection)
        migration.operations = operations
        return lambda: executor.apply_migration(state, migration)

    def prepare(self, step: str, rows: int) -> None:
        """Do all that is not measured."""
        order = self._state.apps.get_model(APP, "Order")
        order.objects.exists()
        if step in MIGRATIONS:
            self._work = self._migration(step, [MIGRATIONS[step]], self._state)
        elif step == "bulk_create":
            same = {"status": "new", "placed_at": timezone.now()}
            new = [
                order(customer_id=1 + n % CUSTOMERS, reference=f"{n:013}", amount=n % 9973, text=f"{n:0120}", **same)
                for n in range(rows)
            ]
            self._work = lambda: order.objects.bulk_create(new, batch_size=1_000)
        else:
            self._work = {"update": lambda: order.objects.update(status="open"), "delete": order.objects.all().delete}[
                step
            ]
        gc.collect()

    def work(self) -> float:
        """Run the prepared step, and return its seconds."""
        began = time.monotonic()
        self._work()
        return time.monotonic() - began

    def count(self) -> int:
        return int(self._state.apps.get_model(APP, "Order").objects.count())

    def begin_writing(self) -> None:
        """Write to another table twice a second, until end_writing()."""
        notes = self._state.apps.get_model(APP, "Note").objects
        notes.create(text="first")

        def write() -> None:
            while not self._has_ended.wait(WRITE_INTERVAL):
                began = time.monotonic()
                error = attempt(lambda: notes.create(text="next"))[1]
                self._writes.append((time.monotonic() - began, error))
            connection.close()

        self._writes.clear()
        self._has_ended.clear()
        self._writer = threading.Thread(target=write, daemon=True)
        self._writer.start()

    def end_writing(self) -> list[tuple[float, str]]:
        self._has_ended.set()
        self._writer.join()
        return self._writes


def attempt(call: Callable[..., Any], *arguments: Any) -> tuple[Any, str]:
    """Return (the result, "") or (None, the error)."""
    try:
        return call(*arguments), ""
    except Exception as error:  # noqa: BLE001 - a failure is a result of the benchmark
        return None, f"{type(error).__name__}: {error}"


def main() -> None:
    django.setup()
    application = Application()
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(attempt(getattr(application, name), *arguments)), flush=True)


if __name__ == "__main__":
    main()
