"""Reads the foreign keys that PostgreSQL enforces, and writes their checks as its own triggers do (ri_triggers.c).

No name here depends on the search path, so all hosts compare values with the same operators. This module is stateless.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.state_machine.transactions.table_schema import ForeignKey, quoted

OPERATOR: Final = (
    "(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator WHERE oid = {})"
)
_COLUMN: Final = """(
    SELECT json_build_array(a.attname, format('%s.%I', t.typnamespace::regnamespace, t.typname), a.attgenerated <> '',
        coalesce((SELECT format(' COLLATE %s.%I', collnamespace::regnamespace, collname) FROM pg_collation
                  WHERE oid = a.attcollation AND NOT collisdeterministic), ''))
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid = c.{}relid AND a.attnum = c.{}key[i])"""
# The columns conperiod and conenforced exist from PostgreSQL 18 on.
FOREIGN_KEYS: Final = f"""
SELECT cn.nspname, cc.relname, pn.nspname, pc.relname, pc.relkind = 'p', to_jsonb(c) @> '{{"conperiod": true}}',
    (SELECT json_agg(json_build_array({_COLUMN.format("con", "con")}, {_COLUMN.format("conf", "conf")},
        {", ".join(OPERATOR.format(f"c.con{sides}eqop[i]") for sides in ("pf", "pp", "ff"))}) ORDER BY i)::text
     FROM generate_subscripts(c.conkey, 1) AS i)
FROM pg_constraint c
JOIN pg_class cc ON cc.oid = c.conrelid JOIN pg_namespace cn ON cn.oid = cc.relnamespace
JOIN pg_class pc ON pc.oid = c.confrelid JOIN pg_namespace pn ON pn.oid = pc.relnamespace
WHERE c.contype = 'f' AND cc.relkind = 'r' AND NOT to_jsonb(c) @> '{{"conenforced": false}}'
    -- A key to a partitioned table has a copy for each partition. No row has to satisfy such a copy.
    AND NOT EXISTS (SELECT FROM pg_constraint w WHERE w.oid = c.conparentid AND w.confrelid <> c.confrelid)
ORDER BY cn.nspname, cc.relname, c.conname"""


class _Column(NamedTuple):
    name: str
    type: str
    is_generated: bool
    collation: str  # the clause for a nondeterministic one


class _Pair(NamedTuple):
    """A referring column, the column that it refers to, and the operators that compare their values."""

    child: _Column
    parent: _Column
    parent_to_child: str
    parent_to_parent: str
    child_to_child: str


_decode_pairs = msgspec.json.Decoder(list[_Pair]).decode


@dataclass(frozen=True, slots=True)
class Reference(ForeignKey):
    """A foreign key as seen from one of its tables: a child row was written, or a parent row was removed."""

    is_from_parent: bool
    types: tuple[str, ...]  # of its columns in that table
    is_generated: bool  # one of those columns is, so a row image lacks its value
    dangles: str  # the condition that it is violated for the values given.k0, given.k1 and so on

    @property
    def own_columns(self) -> tuple[str, ...]:
        return self.parent_columns if self.is_from_parent else self.columns


def both_sides(row: Sequence[Any], name: Callable[[str, str], str]) -> list[Reference]:
    """Convert a row of FOREIGN_KEYS. `name` gives raftlog's name for a schema and a table."""
    child, parent, is_partitioned, has_period = row[:2], row[2:4], row[4], row[5]
    pairs = _decode_pairs(row[6])
    children, parents = [pair.child for pair in pairs], [pair.parent for pair in pairs]
    key = name(*child), tuple(each.name for each in children), name(*parent), tuple(each.name for each in parents)
    in_child = f"ONLY {'.'.join(map(quoted, child))}"
    in_parent = f"{'' if is_partitioned else 'ONLY '}{'.'.join(map(quoted, parent))}"
    return [
        Reference(
            *key,
            is_plain=True,
            is_from_parent=own is parents,
            types=tuple(each.type for each in own),
            is_generated=any(each.is_generated for each in own),
            dangles=_dangles(in_child, in_parent, pairs, is_from_parent=own is parents, has_period=has_period),
        )
        for own in (children, parents)
    ]


def _dangles(child: str, parent: str, pairs: list[_Pair], *, is_from_parent: bool, has_period: bool) -> str:
    """The given values keep the types of their own table, because those of the other may be too narrow for them."""
    is_child, is_parent = [], []
    for number, pair in enumerate(pairs):
        value, c, p = f"given.k{number}", f"c.{quoted(pair.child.name)}", f"p.{quoted(pair.parent.name)}"
        if has_period and number == len(pairs) - 1:
            is_child.append(f"{value} && {c}")
            is_parent.append(f"{p} && {value}")
            covered = f"SELECT pg_catalog.range_agg({p}) FROM {parent} p WHERE {' AND '.join(is_parent)}"
            is_child.append(f"({c} * {value} <@ ({covered})) IS NOT TRUE")
        elif is_from_parent:
            is_child.append(f"{value} {pair.parent_to_child} {c}{pair.parent.collation}")
            is_parent.append(f"{p} {pair.parent_to_parent} {value}")
        else:
            is_child.append(f"{value} {pair.child_to_child} {c}")
            is_parent.append(f"{p} {pair.parent_to_child} {value}")
    has_child = f"EXISTS (SELECT FROM {child} c WHERE {' AND '.join(is_child)})"
    if has_period:
        return has_child
    return f"NOT EXISTS (SELECT FROM {parent} p WHERE {' AND '.join(is_parent)}) AND {has_child}"
