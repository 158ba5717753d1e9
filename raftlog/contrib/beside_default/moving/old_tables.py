"""Takes the old tables out of use, and keeps their rows.

An old table is renamed before its rows are copied, so a process with the former router fails instead of writing to it,
and the copy needs no lock on the source.
"""

import re
import secrets
from collections.abc import Collection, Iterable, Iterator
from itertools import count, islice
from typing import Final

from django.apps import apps
from django.apps.registry import Apps
from django.db import connections, transaction
from django.db.backends.utils import truncate_name
from django.db.models import Model

from raftlog.contrib.beside_default.moving import records
from raftlog.contrib.beside_default.moving.location import DatabaseView, MoveDirection
from raftlog.contrib.beside_default.moving.records import FINISHED, Record, State
from raftlog.contrib.beside_default.moving.tables import fetch, quoted
from raftlog.django_internals.schema import drop_foreign_key, rename_table
from raftlog.operations.key_sequences import continue_after, last_key
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
# A foreign key as Django's schema editor writes it on SQLite. The group is the target table.
_REFERENCE: Final = re.compile(r' REFERENCES "([^"]+)" \("[^"]+"\)[A-Z ]* DEFERRABLE INITIALLY DEFERRED')


def begin_leaving(direction: MoveDirection, tables: Collection[str]) -> None:
    """Rename those of the tables that an interrupted move has not renamed."""
    source, token = direction.source, secrets.token_hex(4)
    # An old table with the name of a model's table, even of one in the other database, would be taken for that model's.
    existing = connections[source.alias].introspection.table_names(include_views=True)
    taken = {name.lower() for name in (*existing, *_tables_of(apps.get_models(include_auto_created=True)))}
    leaving = []
    for table in sorted(set(tables) - source.records.leaving.keys()):
        number = direction.next_number(table)
        attempts = (Record(State.LEAVING, number, f"{suffix}.{token}", table) for suffix in _suffixes())
        leaving.append(next(each for each in attempts if source.retired_name(each).lower() not in taken))
    with transaction.atomic(using=source.alias):
        for record in leaving:
            rename_table(connections[source.alias], record.table, source.retired_name(record))
        records.replace(source.alias, (), (), leaving)


def _suffixes() -> Iterator[str]:
    return (f"moved{number or ''}" for number in count())


def cancel_leaving(source: DatabaseView, leaving: Collection[Record]) -> None:
    """Give the tables their names again. Their rows must not have arrived."""
    with transaction.atomic(using=source.alias):
        for record in leaving:
            rename_table(connections[source.alias], source.retired_name(record), record.table)
        records.replace(source.alias, {record.table for record in leaving}, [State.LEAVING])


def finish_leaving(source: DatabaseView, arrivals: Collection[Record]) -> None:
    """Copy the target's records of finished moves, and detach the old tables from those that stay.

    An old row must not keep its owner from being deleted. The migration that removes such a constraint has skipped the
    source, because the router named the target by then.
    """
    tables = {record.table for record in arrivals}
    retired = {source.retired_name(record) for table, record in source.records.leaving.items() if table in tables}
    if connections[source.alias].vendor == "sqlite":
        _drop_foreign_keys_on_sqlite(source.alias, retired)
    else:
        _drop_foreign_keys(source.alias, retired)
    records.replace(source.alias, tables, [*FINISHED, State.LEAVING], arrivals)


def _drop_foreign_keys(alias: str, retired: set[str]) -> None:
    connection = connections[alias]
    with transaction.atomic(using=alias), connection.cursor() as cursor:
        for table in sorted(retired):
            for name, constraint in connection.introspection.get_constraints(cursor, table).items():
                if constraint["foreign_key"] and constraint["foreign_key"][0] not in retired:
                    drop_foreign_key(connection, table, name)


def _drop_foreign_keys_on_sqlite(alias: str, retired: set[str]) -> None:
    """Rebuild the old tables without their keys to tables that stay. SQLite drops a constraint only with its table."""
    definitions = {name: sql for name, sql in fetch(alias, _SQL["sqlite_tables"]) if name in retired}
    for table, before in definitions.items():
        after = _REFERENCE.sub(lambda found: found[0] if found[1] in retired else "", before)
        if after == before:
            continue
        key, old, new = last_key(alias, table), quoted(alias, table), quoted(alias, f"new__{table}")
        columns = ", ".join(quoted(alias, name) for (name,) in fetch(alias, _SQL["sqlite_stored_columns"], [table]))
        with connections[alias].schema_editor() as editor:
            editor.execute(after.replace(old, new, 1), None)
            editor.execute(f"INSERT INTO {new} ({columns}) SELECT {columns} FROM {old}", None)
            editor.execute(f"DROP TABLE {old}", None)
            editor.execute(f"ALTER TABLE {new} RENAME TO {old}", None)
        continue_after(alias, table, key)


def free_names(direction: MoveDirection, tables: Collection[str], migrated: Apps) -> None:
    """Let these tables be created again in the target, where their old tables have kept the names of indexes.

    `migrated` has the models of the applied migrations, whose tables are left alone like those of the current ones.
    """
    alias = direction.target.alias
    connection = connections[alias]
    models = [*apps.get_models(include_auto_created=True), *migrated.get_models(include_auto_created=True)]
    target = DatabaseView(alias)  # `direction` may have read the tables before they changed
    for old in sorted({name for table in tables for name in _old_tables_in(target, direction, table, models)}):
        with connection.cursor() as cursor:
            if connection.vendor == "sqlite":
                for kind, name in fetch(alias, _SQL["sqlite_named_parts"], [old]):
                    cursor.execute(f"DROP {kind} {quoted(alias, name)}")
            elif connection.vendor == "postgresql":
                for kind, name in fetch(alias, _SQL["postgresql_named_parts"], [quoted(alias, old)] * 3):
                    unused = truncate_name(f"{old}_{secrets.token_hex(4)}", connection.ops.max_name_length())
                    cursor.execute(f"ALTER {kind} {name} RENAME TO {quoted(alias, unused)}")


def _old_tables_in(target: DatabaseView, direction: MoveDirection, table: str, models: list[type[Model]]) -> set[str]:
    """Return what earlier moves have left of this table in the target. A name that ends in _moved proves nothing."""
    latest = direction.latest_move(table)
    if latest is None:
        return set()
    if latest.has_arrived_in(direction.source.alias) and latest.detail.startswith("moved"):
        # The record has the name. An unmanaged model may be there to read that table.
        return ({target.retired_name(latest)} & target.tables) - _tables_of(
            each for each in models if each._meta.managed
        )
    # The operator may have dropped some of them, but no table has more than there are tables.
    suffixes = islice(_suffixes(), len(target.tables))
    names = {target.retired_name(latest._replace(detail=suffix)) for suffix in suffixes}
    return (names & target.tables) - _tables_of(models)


def _tables_of(models: Iterable[type[Model]]) -> set[str]:
    return {model._meta.db_table for model in models}
