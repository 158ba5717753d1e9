"""The SQL that converts the text of a value to the column's type, and compares the value with the column.

Every name is qualified, because rows are applied under the search path of their origin.
"""

from typing import Final, NamedTuple

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
DESCRIPTION: Final = _SQL["type_description"]


def identifier(*parts: str) -> str:
    """Quote a name so that it means the same in statements with and without parameters, where `%` is special."""
    return ".".join(map(_without_percent, parts))


def _without_percent(name: str) -> str:
    if "%" not in name:
        return quoted(name)
    return "U&" + quoted(name).replace("\\", "\\\\").replace("%", "\\0025")


class ColumnType(NamedTuple):
    """The type of a column. The arguments and results of the methods are SQL expressions."""

    name: str
    base: str  # the same as `name`, unless that is a domain
    equals: str  # the operator
    is_hashable: bool  # whether `= ANY(array)` accepts a list from psycopg, and takes constant time
    source: str  # the string type from which a cast calls the type's input function

    @classmethod
    def of(
        cls, name: list[str], base: list[str], operator_schema: str, is_hashable: bool, has_cast: bool
    ) -> ColumnType:
        """Build a ColumnType from the catalog's description of a type.

        `has_cast` says that a cast from text is defined, as for regclass. Such a cast is avoided, because it may not
        accept all of the type's output.
        """
        equals = f"OPERATOR({identifier(operator_schema)}.=)"
        source = "text::bpchar" if has_cast else "text"
        return cls(identifier(*name), identifier(*base), equals, is_hashable, source)

    def to_store(self, text: str) -> str:
        if self.name == self.base:
            return self.to_compare(text)
        # An outer join can leave NULL in a column whose domain forbids NULL. An empty subquery does the same.
        return (
            f"(SELECT {self.to_compare('v')}::{self.name} FROM (VALUES ({text}::text)) AS one (v) WHERE v IS NOT NULL)"
        )

    def to_compare(self, text: str) -> str:
        """Return SQL that converts `text` to the base type, for a comparison with the column.

        The domain is left out, because a stored value may violate its constraints.
        """
        return f"{text}::{self.source}::{self.base}"

    def without_domain(self, column: str) -> str:
        return column if self.name == self.base else f"{column}::{self.base}"
