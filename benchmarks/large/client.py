"""An application process. It reads one call per line, as JSON, and answers with one line."""

import gc
import json
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import django
from django.apps import apps
from django.core.management import call_command
from django.db import connection, migrations
from django.db.migrations.state import ProjectState
from django.utils import timezone

import raftlog
from benchmarks.large.many.suite import run_test_cases, run_transaction_tests
from benchmarks.large.schema import APP, FIRST, SCHEMA_CHANGES

CUSTOMERS: Final = 1_000
SOME_ROWS: Final = 5_000  # of update_some and delete_some
BULK_UPDATE_ROWS: Final = 1_000
WRITE_INTERVAL: Final = 0.5  # seconds between two writes of the other host
QUERY_INTERVAL: Final = 0.1  # likewise, between two of its queries

Work = Callable[[], object]


class Repeater(threading.Thread):
    """Repeats an action until stop()."""

    def __init__(self, action: Work, interval: float) -> None:
        super().__init__(daemon=True)
        self._action, self._interval = action, interval
        self._is_stopping = threading.Event()
        self._has_connected = threading.Event()
        self._attempts: list[tuple[float, str]] = []
        self.start()
        self._has_connected.wait()

    def run(self) -> None:
        attempt(self._action)
        self._has_connected.set()
        while not self._is_stopping.wait(self._interval):
            began = time.monotonic()
            _, error = attempt(self._action)
            self._attempts.append((time.monotonic() - began, error))
        connection.close()

    def stop(self) -> list[tuple[float, str]]:
        """Return the seconds of each attempt, with its error or ""."""
        self._is_stopping.set()
        self.join()
        return self._attempts


class Application:
    """The application on one host, whose public methods the benchmark calls from its own process."""

    def __init__(self) -> None:
        self._state = ProjectState()
        for operation in FIRST:
            operation.state_forwards(APP, self._state)
        self._orders = self._state.apps.get_model(APP, "Order").objects
        self._notes = self._state.apps.get_model(APP, "Note").objects
        self._turn = 0
        self._work: Work = _nothing
        self._undo: Work = _nothing
        self._repeaters: dict[str, Repeater] = {}

    # The tables

    def create(self) -> None:
        _migrate(FIRST, ProjectState())
        customer = self._state.apps.get_model(APP, "Customer")
        customer.objects.bulk_create(customer(name=f"{number:020}") for number in range(CUSTOMERS))
        if connection.settings_dict["ENGINE"] == "django.db.backends.sqlite3":
            connection.cursor().execute("PRAGMA journal_mode = WAL")

    def create_other_tables(self, count: int) -> None:
        columns = "id bigint PRIMARY KEY, name text UNIQUE, customer_id bigint REFERENCES large_customer (id)"
        with connection.schema_editor() as editor:
            for number in range(count):
                editor.execute(f"CREATE TABLE large_other{number} ({columns} DEFERRABLE INITIALLY DEFERRED)")

    def fill(self, rows: int) -> None:
        """Add orders until there are this many."""
        if (missing := rows - self.count()) <= 0:
            return
        if connection.vendor == "sqlite":
            padded, moment = "printf('%0{}d', n)", "datetime(1600000000 + n, 'unixepoch')"
        else:
            padded, moment = "lpad(n::text, {}, '0')", "to_timestamp(1600000000 + n)"
        connection.cursor().execute(
            "INSERT INTO large_order (customer_id, reference, status, amount, placed_at, text) "
            f"WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {missing}) "
            f"SELECT 1 + n / {missing // CUSTOMERS + 1}, {padded.format(13)}, 'new', n % 9973, {moment}, "
            f"{padded.format(120)} FROM s"
        )

    def empty(self) -> None:
        self._orders.all().delete()

    def count(self) -> int:
        return int(self._orders.count())

    def catch_up(self) -> None:
        """Wait until this host has applied every entry."""
        if apps.is_installed("raftlog"):
            with raftlog.linearizable():
                pass

    # One step

    def prepare(self, step: str, rows: int) -> None:
        """Do all that is not measured."""
        self._turn += 1
        self._undo = _nothing
        if step in SCHEMA_CHANGES:
            self._work = partial(_migrate, [SCHEMA_CHANGES[step]], self._state)
            self._undo = partial(_migrate, [SCHEMA_CHANGES[step]], self._state, is_backwards=True)
        elif step == "migrate":
            self._work = partial(call_command, "migrate", verbosity=0, skip_checks=True)
            self._undo = _drop_migrated_tables
        elif step == "test_database":
            self._work, self._undo = _test_database()
        elif step == "create_tables":
            self._work, self._undo = _create_many_tables, _drop_migrated_tables
        elif step == "first_write":
            _create_many_tables()
            self.catch_up()
            self._work, self._undo = _many_models()[-1].objects.create, _drop_migrated_tables
        elif step in ("test_cases", "transaction_tests"):
            create, self._undo = _test_database()
            create()
            self._work = partial(run_test_cases if step == "test_cases" else run_transaction_tests, _many_models())
        else:
            self._work = self._bulk_write(step, rows)
        gc.collect()

    def _bulk_write(self, step: str, rows: int) -> Work:
        orders, status = self._orders.all(), f"turn {self._turn}"
        if step == "bulk_create":
            return partial(orders.bulk_create, self._new_orders(rows), batch_size=1_000)
        if step == "bulk_update":
            # Each turn has another length, as in an application, so that no cache knows the statement.
            changed = list(orders.order_by("pk")[: BULK_UPDATE_ROWS - self._turn % 100])
            for order in changed:
                order.amount, order.status = order.amount + 1, status
            return partial(orders.bulk_update, changed, ["amount", "status"])
        if step.endswith("_some"):
            orders = orders.filter(pk__lte=orders.order_by("pk")[min(SOME_ROWS, rows) - 1].pk)
        return partial(orders.update, status=status) if step.startswith("update") else orders.delete

    def _new_orders(self, count: int) -> list[Any]:
        order = partial(self._orders.model, status="new", placed_at=timezone.now())
        return [
            order(customer_id=1 + n % CUSTOMERS, reference=f"{n:013}", amount=n % 9973, text=f"{n:0120}")
            for n in range(count)
        ]

    def work(self) -> float:
        """Run the prepared step, and return its seconds."""
        began = time.monotonic()
        self._work()
        return time.monotonic() - began

    def undo(self) -> None:
        """Restore the schema, so that the step can run again."""
        self._undo()

    # The other host

    def begin_writing(self) -> None:
        """Write to another table, until end_writing()."""
        self._repeaters["writes"] = Repeater(partial(self._notes.create, text="next"), WRITE_INTERVAL)

    def end_writing(self) -> list[tuple[float, str]]:
        return self._repeaters.pop("writes").stop()

    def begin_querying(self) -> None:
        """Query the table that begin_writing() writes to, until end_querying()."""
        self._repeaters["queries"] = Repeater(self._notes.exists, QUERY_INTERVAL)

    def end_querying(self) -> list[tuple[float, str]]:
        return self._repeaters.pop("queries").stop()


def _nothing() -> None:
    pass


def _migrate(operations: list[Any], state: ProjectState, *, is_backwards: bool = False) -> None:
    """Apply or unapply the operations as one migration. `state` is the one before them, in either direction."""
    migration = migrations.Migration("step", APP)
    migration.operations = operations
    with connection.schema_editor() as editor:
        (migration.unapply if is_backwards else migration.apply)(state.clone(), editor)


def _test_database() -> tuple[Work, Work]:
    """Return a function that creates the test database, and one that destroys it."""
    creation, name = connection.creation, connection.settings_dict["NAME"]
    create = partial(creation.create_test_db, verbosity=0, autoclobber=True, serialize=False)
    return create, partial(creation.destroy_test_db, name, verbosity=0)


def _many_models() -> list[Any]:
    return list(apps.get_app_config("many").get_models())


def _create_many_tables() -> None:
    with connection.schema_editor() as editor:
        for model in _many_models():
            editor.create_model(model)


def _drop_migrated_tables() -> None:
    """Drop all tables except those of the benchmark's own app, which is much faster than migrating backwards."""
    tables = [name for name in connection.introspection.table_names() if not name.startswith(f"{APP}_")]
    with connection.schema_editor() as editor:
        if connection.vendor == "sqlite":
            for table in tables:
                editor.execute(f"DROP TABLE {table}")
        else:  # tables that refer to each other must be dropped together
            editor.execute(f"DROP TABLE {', '.join(tables)}")


def attempt(call: Callable[..., Any], *arguments: Any) -> tuple[Any, str]:
    """Return (the result, "") or (None, the error)."""
    try:
        return call(*arguments), ""
    except Exception as error:  # noqa: BLE001 - a failure is a result of the benchmark
        return None, f"{type(error).__name__}: {error}"


def serve(application_class: type) -> None:
    django.setup()
    application = application_class()
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(attempt(getattr(application, name), *arguments)), flush=True)


if __name__ == "__main__":
    serve(Application)
