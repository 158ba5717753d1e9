"""Takes the old tables out of use, and keeps their rows.

An old table is renamed before its rows are copied, so a process with the former router fails instead of writing to it,
and the copy needs no lock on the source.
"""

import re
import secrets
from collections.abc import Collection, Iterator
from itertools import count
from typing import Final

from django.db import connections, transaction
from django.db.backends.utils import truncate_name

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
    leaving = []
    for table in sorted(set(tables) - source.records.leaving.keys()):
        number = direction.next_number(table)
        attempts = (Record(State.LEAVING, number, f"{suffix}.{token}", table) for suffix in _suffixes())
        leaving.append(next(each for each in attempts if source.retired_name(each) not in source.tables))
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
    """SQLite drops a constraint only with its table, so the rows are copied to one without."""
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


def free_names(alias: str, tables: Collection[str]) -> None:
    """Let these tables be created again, although their earlier, renamed tables have kept the names of indexes."""
    connection, existing = connections[alias], DatabaseView(alias).tables
    longest = connection.ops.max_name_length()
    for table in tables:
        for old in _earlier_names(table, existing, longest):
            with connection.cursor() as cursor:
                if connection.vendor == "sqlite":
                    for kind, name in fetch(alias, _SQL["sqlite_named_parts"], [old]):
                        cursor.execute(f"DROP {kind} {quoted(alias, name)}")
                elif connection.vendor == "postgresql":
                    for kind, name in fetch(alias, _SQL["postgresql_named_parts"], [quoted(alias, old)] * 2):
                        unused = truncate_name(f"{old}_{secrets.token_hex(4)}", longest)
                        cursor.execute(f"ALTER {kind} {name} RENAME TO {quoted(alias, unused)}")


def _earlier_names(table: str, existing: set[str], longest: int | None) -> list[str]:
    """The operator may have dropped some of them, but no table has more than there are tables."""
    suffixes = [suffix for suffix, _ in zip(_suffixes(), range(len(existing)), strict=False)]
    return [name for suffix in suffixes if (name := truncate_name(f"{table}_{suffix}", longest)) in existing]
