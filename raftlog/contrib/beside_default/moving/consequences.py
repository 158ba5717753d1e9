"""Describes what a move changes although it loses no row: the rules of comparison, and the scheduled calls."""

from typing import Final

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Count

from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.contrib.beside_default.moving.location import MoveDirection

# By the engines of the source and the target.
_ENGINE_CHANGES: Final = {
    ("postgresql", "sqlite"): (
        "iexact, icontains, istartswith and iendswith will ignore case only in ASCII, so 'über' no longer finds "
        "'Über'. Upper() and Lower() will leave other letters unchanged, also in a unique constraint.",
        "contains, startswith and endswith will ignore case in ASCII, so 'a' also finds 'A'.",
        "Texts will be ordered and compared by code point, with 'Z' before 'a', instead of by a collation.",
        "NULL will come first in ascending order, instead of last.",
        "regex and iregex will use Python's syntax. JSONField's contains and contained_by, distinct() with fields, and "
        "the lookups of django.contrib.postgres will fail.",
    ),
    ("sqlite", "postgresql"): (
        "iexact, icontains, istartswith and iendswith will also ignore case outside ASCII, so 'über' finds 'Über', "
        "unless the database's locale is C. Upper() and Lower() will change such letters, also in a unique constraint.",
        "contains, startswith and endswith will respect case, so 'a' no longer finds 'A'.",
        "Texts will be ordered and compared by the database's collation, which may put 'a' before 'Z', instead of by "
        "code point.",
        "NULL will come last in ascending order, instead of first.",
        "regex and iregex will use PostgreSQL's syntax.",
    ),
}


def engine_changes(direction: MoveDirection) -> tuple[str, ...]:
    """Return the ways in which the same query may give another result in the target."""
    source, target = (connections[database.alias].vendor for database in direction)
    return _ENGINE_CHANGES.get((source, target), ())


def waiting_calls(direction: MoveDirection) -> dict[str, int]:
    """Return the number of scheduled calls by command, if the move takes models away from them.

    A failed call counts too, because it can be retried.
    """
    source, target = direction
    if target.alias != DEFAULT_DB_ALIAS or ScheduledCall._meta.db_table not in source.tables:
        return {}
    calls = ScheduledCall._default_manager.using(source.alias)
    return dict(calls.values_list("command").annotate(count=Count("pk")).order_by("command"))
