"""Finds the values that each host computes for itself: generated columns, index expressions and index conditions.

Entries carry only the other columns, and two releases of PostgreSQL may compute different values from them (rule:
computed values).
"""

from __future__ import annotations

from typing import Any, Final

# Lets function bodies resolve unqualified names: first as the project's sessions do, then in its other schemas.
SEARCH_EVERY_SCHEMA: Final = """
SELECT set_config('search_path', concat_ws(', ',
    'pg_catalog', (SELECT nullif(reset_val, '') FROM pg_settings WHERE name = 'search_path'),
    (SELECT string_agg(quote_ident(nspname), ', ' ORDER BY nspname) FROM pg_namespace
     WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)')), true)"""

# The prefix of an index that CREATE INDEX CONCURRENTLY is building. Other hosts may not have it yet.
UNFINISHED_INDEX: Final = "raftlog_unfinished_"

_COMPUTED: Final = f"""
SELECT attname::text, quote_ident(attname) FROM pg_attribute
WHERE attrelid = %(table)s AND attgenerated <> '' AND NOT attisdropped
UNION ALL
SELECT format('index %%s, part %%s', c.relname, part), format(
    'CASE WHEN %%s THEN %%s END', coalesce(pg_get_expr(indpred, indrelid), 'true'),
    CASE part WHEN 0 THEN 'true' ELSE pg_get_indexdef(indexrelid, part, false) END)
FROM pg_index JOIN pg_class c ON c.oid = indexrelid, generate_series(0, indnkeyatts) AS part
WHERE indrelid = %(table)s AND CASE part WHEN 0 THEN indpred IS NOT NULL ELSE indkey[part - 1] = 0 END
    AND NOT starts_with(c.relname, '{UNFINISHED_INDEX}')"""


def computed_values(cursor: Any, table: int) -> dict[str, str]:
    """Return the SQL of each value computed from a row, by label. `table` is an OID."""
    return dict(sorted(cursor.execute(_COMPUTED, {"table": table}).fetchall()))
