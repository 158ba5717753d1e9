"""A picture holds a database's schema and rows, to compare them. It leaves out raftlog's own tables.

For the differential test, `python -m tests.differential`.
"""

import sqlite3
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.apply.transactions.table_schema import is_replicated, quoted
from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.table_schema import Schema

# The columns of a search table, and of the list of its words. Those that begin with `any` hold a row's key.
SEARCH: Final = (["any", "mark"], ["word", "any", "column", "place"])


@dataclass
class Table:
    """The rows of a table, with what compare.py must know of its columns."""

    columns: list[str]
    rows: list[tuple[Any, ...]]
    # The column with auto-increment keys, or "" if there is none.
    key: str = ""
    # Column -> the table to whose auto-increment keys it refers.
    references: dict[str, str] = field(default_factory=dict)


@dataclass
class Picture:
    """`schema` has a line for each object, with its definition. The keys of `tables` are their names."""

    schema: set[str]
    tables: dict[str, Table]


def of_sqlite(raw: sqlite3.Connection) -> Picture:
    """Each value is followed by its type, because Python takes 1 and 1.0 as equal."""
    cursor = raw.cursor(sqlite3.Cursor)
    found = cursor.execute("SELECT type, name, tbl_name, sql FROM main.sqlite_master").fetchall()
    own = [row for row in found if is_replicated(row[2])]
    picture = Picture({f"{kind} {name}: {sql}" for kind, name, _, sql in own}, {})
    virtual_tables = Schema(raw).virtual_tables
    for kind, name, _, _ in own:
        if kind == "table" and name not in virtual_tables:
            picture.tables[name] = _table_of_sqlite(cursor, name)
    for name in virtual_tables.modules:
        found = list(read_virtual_table(cursor.execute, virtual_tables, name))
        for columns in SEARCH:
            rows = [row for row in found if len(row) == len(columns)]
            picture.tables[f"{name} {columns[-1]}"] = Table(columns, rows)
    return picture


def _table_of_sqlite(cursor: sqlite3.Cursor, name: str) -> Table:
    info = cursor.execute(f"PRAGMA main.table_xinfo({quoted(name)})").fetchall()
    columns = [row[1] for row in info if row[6] != 1]
    shown = ", ".join(f"{quoted(column)}, typeof({quoted(column)})" for column in columns)
    rows = cursor.execute(f"SELECT {shown} FROM main.{quoted(name)}").fetchall()
    table = Table(columns, [tuple(zip(row[::2], row[1::2], strict=True)) for row in rows])
    keys = [row for row in info if row[5]]
    if len(keys) == 1 and keys[0][2].lower() == "integer":
        table.key = keys[0][1]
    foreign = cursor.execute(f"PRAGMA main.foreign_key_list({quoted(name)})")
    table.references = {row[3]: row[2] for row in foreign}
    return table


_OWN: Final = """
    WITH own AS (
        SELECT c.*, c.oid::regclass AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'raftlog') AND c.relname !~ '^raftlog_'
    ), own_schemas AS (
        SELECT oid, nspname FROM pg_namespace
        WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'raftlog')
    ), own_columns AS (
        SELECT a.*, own.name, own.relkind, row_number() OVER (PARTITION BY a.attrelid ORDER BY a.attnum) AS place
        FROM own JOIN pg_attribute a ON a.attrelid = own.oid AND a.attnum > 0 AND NOT a.attisdropped
    )
"""
_SCHEMA: Final = f"""{_OWN}
SELECT concat_ws(' ', 'relation', name, relkind, reloptions, relpersistence, relrowsecurity) FROM own
UNION ALL SELECT concat_ws(' ', 'column', name, place, attname, format_type(atttypid, atttypmod), attnotnull,
    attidentity, attgenerated, attcollation::regcollation,
    (SELECT pg_get_expr(d.adbin, d.adrelid) FROM pg_attrdef d WHERE d.adrelid = attrelid AND d.adnum = attnum))
    FROM own_columns WHERE relkind IN ('r', 'p', 'v', 'm')
UNION ALL SELECT concat_ws(' ', 'index', pg_get_indexdef(oid)) FROM own WHERE relkind IN ('i', 'I')
UNION ALL SELECT concat_ws(' ', 'view', name, pg_get_viewdef(oid)) FROM own WHERE relkind IN ('v', 'm')
UNION ALL SELECT concat_ws(' ', 'constraint', name, conname, pg_get_constraintdef(k.oid))
    FROM own JOIN pg_constraint k ON k.conrelid = own.oid
UNION ALL SELECT concat_ws(' ', 'trigger', pg_get_triggerdef(t.oid), t.tgenabled IN ('O', 'A'))
    FROM own JOIN pg_trigger t ON t.tgrelid = own.oid WHERE NOT t.tgisinternal AND t.tgname !~ '^raftlog_'
UNION ALL SELECT concat_ws(' ', 'comment', name, objsubid, description)
    FROM own JOIN pg_description d ON d.objoid = own.oid
UNION ALL SELECT concat_ws(' ', 'function', pg_get_functiondef(p.oid))
    FROM pg_proc p JOIN own_schemas n ON n.oid = p.pronamespace WHERE p.prokind IN ('f', 'p')
UNION ALL SELECT concat_ws(' ', 'type', t.oid::regtype, t.typtype,
    ARRAY(SELECT e.enumlabel FROM pg_enum e WHERE e.enumtypid = t.oid ORDER BY e.enumsortorder))
    FROM pg_type t JOIN own_schemas n ON n.oid = t.typnamespace WHERE t.typtype IN ('e', 'd')
UNION ALL SELECT concat_ws(' ', 'schema', nspname) FROM own_schemas
"""
_TABLES: Final = f"""{_OWN}
SELECT name::text,
    ARRAY(SELECT attname::text FROM own_columns WHERE attrelid = own.oid ORDER BY place),
    coalesce((SELECT attname::text FROM own_columns WHERE attrelid = own.oid
        AND (attidentity <> '' OR pg_get_serial_sequence(name::text, attname) IS NOT NULL) LIMIT 1), ''),
    ARRAY(SELECT ARRAY[attname::text, confrelid::regclass::text]
        FROM pg_constraint JOIN own_columns ON attrelid = conrelid AND attnum = conkey[1]
        WHERE conrelid = own.oid AND contype = 'f')
FROM own WHERE relkind IN ('r', 'p', 'm')
"""


def of_postgresql(raw: Any) -> Picture:
    """PostgreSQL prints the rows as text, under fixed settings. Names outside pg_catalog are qualified."""
    raw.execute("BEGIN; SET LOCAL search_path = pg_catalog; SET LOCAL timezone = 'UTC'")
    try:
        picture = Picture({line for (line,) in raw.execute(_SCHEMA)}, {})
        for name, columns, key, references in raw.execute(_TABLES).fetchall():
            shown = ", ".join(f"{quoted(column)}::text" for column in columns)
            rows = raw.execute(f"SELECT {shown} FROM ONLY {name}").fetchall()
            picture.tables[name] = Table(columns, rows, key, dict(references))
        return picture
    finally:
        raw.execute("ROLLBACK")
