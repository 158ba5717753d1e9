"""The sides of the differential test, which run a program: Django's own backend, and two hosts with raftlog.

Each side has a connection for each host. Those of the stock side lead to the same database. On PostgreSQL, each host
has a second connection, which writes beside a migration.
"""

import sqlite3
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.db import connections, migrations, models, transaction
from django.db.migrations.state import ProjectState

from raftlog.apply.transactions.write_set import Replay
from raftlog.backends.transaction import State
from tests.backends import cluster as sqlite_cluster
from tests.backends import postgresql
from tests.backends.sqlite3.fingerprints import wrong_fingerprints
from tests.differential.steps import APP, NAMES, Step

HOSTS: Final = 2
# SQLite's options. The steps run one after the other, so that none has to wait for a lock.
OPTIONS: Final = {"init_command": "PRAGMA synchronous = OFF", "timeout": 0.5}


class Side:
    """Runs steps, and returns the notes of each. Only one thread may use it. It must be closed."""

    def __init__(self, aliases: list[str]) -> None:
        self.aliases = aliases
        self.state = ProjectState()
        # Each applied migration, with the state before it.
        self._applied: list[tuple[migrations.Migration, ProjectState]] = []
        self._notes: list[Any] = []  # of the current step

    def settle(self) -> None:
        """Wait until all hosts have applied all entries. Raises the errors of their databases."""

    def run(self, step: Step) -> list[Any]:
        """Run the step, and return its notes. An exception becomes a note, too."""
        notes = self._notes = []
        # The generator tries operations on clones of the stock side's state. A clone shares the model
        # classes, whose cached reverse relations may then name a model that exists only in the clone.
        self.state.apps.clear_cache()
        alias = self.aliases[step.host]
        # A migration gets a new connection, as its own process would. In SQLite 3.40 and 3.55, RENAME COLUMN and
        # foreign_key_check do not notice another connection's schema change.
        is_process = step.kind in ("migrate", "unmigrate")
        if is_process:
            connections[alias].close()
        try:
            self._run(step, alias, notes)
        except Exception as error:  # noqa: BLE001  (whatever it is, the other side must raise it as well)
            notes.append(error)
        if connections[alias].in_atomic_block:  # Django leaves it so after a migration that breaks a foreign key
            connections[alias].close()
            connections[alias] = connections.create_connection(alias)
        if is_process or step.host == 0:  # a request, after which Django closes its connection
            connections[alias].close()
        self.settle()
        return notes

    def _run(self, step: Step, alias: str, notes: list[Any]) -> None:
        if step.kind == "migrate":
            self._migrate(step, alias)
        elif step.kind == "unmigrate":
            self._unmigrate(alias)
        elif step.kind == "atomic":
            with transaction.atomic(alias):
                for child in step.children:
                    self._run(child, alias, notes)
        elif step.kind == "refusable":
            for child in step.children:
                self._run(child, alias, notes)
        elif step.kind == "attempt":
            try:
                self._run(replace(step, kind="atomic"), alias, notes)
            except Exception as error:  # noqa: BLE001  (as in run())
                notes.append(error)
        else:
            exec(step.text, self._names(alias, notes.append))

    def _names(self, alias: str, note: Callable[[Any], None]) -> dict[str, Any]:
        def run(sql: str, params: Any = None) -> Any:
            with connections[alias].cursor() as cursor:
                cursor.execute(sql, params)
                if not cursor.description:
                    return cursor.rowcount
                rows = cursor.fetchall()
                return rows if "ORDER BY" in sql else sorted(rows, key=repr)  # the order of keys

        made = {model.__name__: model for model in self.state.apps.get_models()}
        own = {"db": alias, "connection": connections[alias], "note": note, "run": run, "row": row}
        own["be_slow"] = partial(self.be_slow, alias)
        return NAMES | made | own

    def _migrate(self, step: Step, alias: str) -> None:
        migration = migrations.Migration(f"{len(self._applied):04}", APP)
        migration.operations = [self._operation(child) for child in step.children]
        migration.atomic = step.text != "atomic=False,"
        with connections[alias].schema_editor(atomic=migration.atomic) as editor:
            after = migration.apply(self.state.clone(), editor)
        self._applied.append((migration, self.state))
        self.state = after

    def _operation(self, step: Step) -> Any:
        if step.kind != "beside":
            return eval(step.text, NAMES)
        return migrations.RunPython(lambda apps, editor: self._write_beside(step), migrations.RunPython.noop)

    def _write_beside(self, step: Step) -> None:
        """Commit a transaction while the migration is open. It fails, instead of waiting for the migration's locks."""
        transaction_steps = (Step("code", "run('SET LOCAL lock_timeout = 10')"), *step.children)
        self._run(Step("attempt", children=transaction_steps), second_alias(self.aliases[step.host]), self._notes)

    def _unmigrate(self, alias: str) -> None:
        if self._applied:
            migration, before = self._applied[-1]
            with connections[alias].schema_editor(atomic=migration.atomic) as editor:
                migration.unapply(before.clone(), editor)
            self._applied.pop()
            self.state = before

    def be_slow(self, alias: str) -> None:
        """Act like a transaction that has held its host's write lock for so long that raftlog pauses it."""

    def close(self) -> None:
        """Remove what was made for this side."""


def second_alias(alias: str) -> str:
    return f"{alias}_second"


def row(instance: models.Model) -> dict[str, Any]:
    """The values of a row without its keys, which differ between the sides."""
    return {
        field.attname: getattr(instance, field.attname)
        for field in instance._meta.concrete_fields
        if not isinstance(field, models.AutoField) and not field.is_relation
    }


class Stock(Side):
    """Django's own backend."""

    def __init__(self, engine: str, directory: Path, hosts: int) -> None:
        self.engine = engine
        if engine == "sqlite3":
            database = {"NAME": str(directory / "stock.sqlite3"), "OPTIONS": OPTIONS}
        else:
            database = postgresql.settings(hosts)
        database["ENGINE"] = f"django.db.backends.{engine}"
        super().__init__([f"stock{number}" for number in range(hosts)])
        self._all_aliases = [*self.aliases, *map(second_alias, self.aliases)]
        for alias in self._all_aliases:
            connections.databases[alias] = {**connections.databases["default"], **database}
        self._database = database

    def raw(self) -> Any:
        """A connection of the driver's own."""
        if self.engine == "sqlite3":
            return sqlite3.connect(self._database["NAME"], isolation_level=None)
        return postgresql.connect(self._database)

    def close(self) -> None:
        for alias in self._all_aliases:
            connections[alias].close()
            del connections[alias]
            del connections.databases[alias]


class Raftlog(Side):
    """The hosts of one cluster."""

    def __init__(self, engine: str, directory: Path, hosts: int) -> None:
        self.engine = engine
        made = (
            sqlite_cluster.SQLiteBackendCluster(directory, hosts, **OPTIONS)
            if engine == "sqlite3"
            else postgresql.PostgreSQLBackendCluster(hosts)
        )
        self.cluster = made
        super().__init__([host.name for host in made.hosts])
        self._second_connections = []
        for host in made.hosts if engine == "postgresql" else []:
            # One thread runs all hosts, so a longer wait would never end.
            host.replica.connection.execute("SET lock_timeout = '5s'")
            # Like a node. A migration without a transaction reads on its own host, after other hosts have written.
            host.confirm_reads = lambda max_age, host=host: host.catch_up()
            second = postgresql.Running(second_alias(host.name), host.connection.settings_dict, host)
            self._second_connections.append(second)

    def settle(self) -> None:
        if self.cluster.entries:
            for host in self.cluster.hosts:
                host.catch_up()
                assert self.engine == "sqlite3" or not host.alarms, host.alarms

    def be_slow(self, alias: str) -> None:
        local = connections[alias].local_transaction
        has_lock = any(isinstance(change, Replay) for change in local.capture.sink.changes)  # it is never paused then
        if local.state is State.WRITING and not has_lock:
            local.pause()

    def wrong_fingerprints(self) -> list[str]:
        """Scan each host's rows, as a node does every hour, and return the tables whose fingerprint differs."""
        return [
            f"{table} on {host.name}"
            for host in (self.cluster.hosts if self.engine == "sqlite3" else ())
            for table in wrong_fingerprints(host.raw)
        ]

    def raw(self) -> list[Any]:
        """The connections on which the hosts apply."""
        return [host.raw if self.engine == "sqlite3" else host.replica.connection for host in self.cluster.hosts]

    def close(self) -> None:
        for second in self._second_connections:
            second.close()
        for alias in self.aliases:
            connections[alias].close()  # run() may have replaced the one that the host knows
        self.cluster.close()
