"""Keeps `migrate` from creating a table in a database that the table has left (rule: moving models).

Suppose that vouchers have moved to the replicated database, and that `migrate` then runs with the project's earlier
release. That looks exactly like the first step of a move back. But a process of that release, which fails while the
table is missing, would use a new and empty one without an error. So only `raft move`, which asks first, creates it.

Receivers of post_migrate and data migrations may need such a model. Meanwhile the router therefore sends its queries to
the database that has its rows, and migrates it in neither.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final

from django.db import DatabaseError, OperationalError
from django.db.models import Model

from raftlog.contrib.beside_default.moving.location import MoveDirection
from raftlog.contrib.beside_default.moving.tables import labels_of

# While `migrate` runs, the alias that has the rows of each such model, by the model's label in lower case.
aliases_with_rows: Final[ContextVar[Mapping[str, str] | None]] = ContextVar("raftlog_returning_models", default=None)


def alias_with_rows(label: str) -> str | None:
    """Return where the model's rows are if `migrate` is running and must not create its table, and otherwise None."""
    return (aliases_with_rows.get() or {}).get(label)


def returning_models(direction: MoveDirection) -> list[type[Model]]:
    """Return the models that the router sends back to a database which they have left, and which lacks their table."""
    source, target = direction

    def is_returning(table: str) -> bool:
        latest = direction.latest_move(table)
        has_left = latest is not None and latest.has_arrived_in(source.alias)
        return has_left and table not in target.tables and source.table_with_rows(table) is not None

    return [model for model in direction.routed_models() if is_returning(model._meta.db_table)]


@contextmanager
def following_rows(direction: MoveDirection, returning: list[type[Model]]) -> Iterator[None]:
    """Route these models to their rows while `direction.target` is migrated, and those that return the other way."""
    found = dict.fromkeys(returning, direction.source.alias)
    with suppress(OperationalError):  # the replicated database can be migrated while `default` is down
        found |= dict.fromkeys(returning_models(MoveDirection(*reversed(direction))), direction.target.alias)
    with aliases_with_rows.set({model._meta.label_lower: alias for model, alias in found.items()}):
        try:
            yield
        except DatabaseError as error:
            if missing := [model for model in found if model._meta.db_table in str(error)]:
                error.add_note(
                    f"An earlier move has taken {labels_of(missing)} out of this database. To move that back, run "
                    "`manage.py raft move`, which creates the table, and then `manage.py migrate` again."
                )
            raise
