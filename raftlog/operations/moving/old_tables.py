"""Takes the old tables out of use, and keeps their rows."""

from itertools import count

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.utils import truncate_name

from raftlog.django_internals.schema import drop_foreign_keys, rename_table
from raftlog.operations.moving.tables import tables_of


def retire(tables: set[str]) -> dict[str, str]:
    """Rename the tables, so that a process of the earlier release fails instead of using them. Returns the new names.

    An old row must not keep its owner from being deleted. The migration that removes such a constraint has skipped
    `default` if the model was replicated by then.
    """
    connection, names = connections[DEFAULT_DB_ALIAS], {}
    for table in sorted(tables):
        drop_foreign_keys(connection, table, except_to=tables)
    for table in sorted(tables):
        names[table] = _unused_name(table)
        rename_table(connection, table, names[table])
    return names


def _unused_name(table: str) -> str:
    longest, taken = connections[DEFAULT_DB_ALIAS].ops.max_name_length(), tables_of(DEFAULT_DB_ALIAS)
    names = (truncate_name(f"{table}_moved{number or ''}", longest) for number in count())
    return next(name for name in names if name not in taken)
