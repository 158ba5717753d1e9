"""One thing that is defined on a table, in a form that both engines share."""

from dataclasses import dataclass
from enum import StrEnum


class Importance(StrEnum):
    """What the loss of a definition means."""

    ESSENTIAL = "essential"  # results or access change
    OPTIONAL = "optional"  # only speed, storage or documentation change
    IMPLICIT = "implicit"  # nothing, as with a privilege of the role that Django uses


@dataclass(frozen=True)
class Definition:
    kind: str  # as in "The … NAME of TABLE", such as "policy" or "default of the column"
    name: str  # of the object, the column or the role. It is "" for a property of the whole table
    text: str  # equal in two tables of one engine if the definitions have the same effect
    importance: Importance = Importance.ESSENTIAL
    # The columns of a check, a key, or an index that has no expression, condition or rule of comparison of its own.
    columns: tuple[str, ...] = ()
    create_sql: tuple[str, ...] = ()  # empty if no statement adds it to an existing table
    drop_sql: tuple[str, ...] = ()  # empty if no statement removes it
    is_deferred: bool = False  # whether a constraint is checked only at the commit


def foreign_key_text(columns: tuple[str, ...], table: str, on_delete: str, on_update: str = "NO ACTION") -> str:
    """Return the text of a foreign key, which is the same for both engines."""
    return f"({', '.join(columns)}) REFERENCES {table} ON DELETE {on_delete} ON UPDATE {on_update}"


def referenced_table(foreign_key: Definition) -> str:
    return foreign_key.text.partition(") REFERENCES ")[2].rpartition(" ON DELETE ")[0]
