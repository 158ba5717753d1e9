"""Asks the server what a statement has changed in the catalogs (rules: observed effects, stored code).

Counting the catalog rows that the transaction has written is cheap, and shows that most statements have changed
nothing. Only if a count has risen are the catalogs compared with their earlier state. A cursor that was declared before
the statement still sees that state, and costs little unless it is read.

Runs in the connection's thread, inside its transaction.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.backends.postgresql.capture.settings import query

# Catalogs of objects that have a schema, and so may be temporary, with the column that names it.
_IN_SCHEMA: Final = {
    "pg_proc": "pronamespace",
    "pg_type": "typnamespace",
    "pg_constraint": "connamespace",
    "pg_operator": "oprnamespace",
    "pg_opclass": "opcnamespace",
    "pg_opfamily": "opfnamespace",
    "pg_collation": "collnamespace",
    "pg_conversion": "connamespace",
    "pg_ts_config": "cfgnamespace",
    "pg_ts_dict": "dictnamespace",
    "pg_ts_parser": "prsnamespace",
    "pg_ts_template": "tmplnamespace",
}
# Catalogs of objects that belong to a table, with the column that names it.
_OF_TABLE: Final = {
    "pg_trigger": "tgrelid",
    "pg_rewrite": "ev_class",
    "pg_policy": "polrelid",
    "pg_statistic_ext": "stxrelid",
}
# All other catalogs, with the column that names the object which a row describes.
_DETAILS: Final = {
    "pg_attribute": "attrelid",
    "pg_attrdef": "adrelid",
    "pg_index": "indrelid",
    "pg_inherits": "inhrelid",
    "pg_partitioned_table": "partrelid",
    "pg_foreign_table": "ftrelid",
    "pg_sequence": "seqrelid",
    "pg_aggregate": "aggfnoid",
    "pg_enum": "enumtypid",
    "pg_range": "rngtypid",
    "pg_amop": "amopfamily",
    "pg_amproc": "amprocfamily",
    "pg_ts_config_map": "mapcfg",
    "pg_description": "objoid",
    "pg_seclabel": "objoid",
    **dict.fromkeys(("pg_am", "pg_cast", "pg_transform", "pg_language", "pg_extension", "pg_event_trigger"), "oid"),
    **dict.fromkeys(("pg_default_acl", "pg_foreign_data_wrapper", "pg_foreign_server"), "oid"),
    **dict.fromkeys(("pg_publication", "pg_publication_rel", "pg_publication_namespace"), "oid"),
}
_COMPARED: Final = ("pg_class", "pg_namespace", "pg_depend", *_IN_SCHEMA, *_OF_TABLE, *_DETAILS)
_UNREADABLE: Final = ("pg_user_mapping",)  # for most roles
_NOT_REPLICATED: Final = (
    *("pg_authid", "pg_auth_members", "pg_database", "pg_db_role_setting", "pg_tablespace", "pg_parameter_acl"),
    *("pg_shdescription", "pg_shseclabel", "pg_subscription", "pg_largeobject", "pg_largeobject_metadata"),
)


def _union(select: str, catalogs: dict[str, str]) -> str:
    return "\n        UNION ALL ".join(select.format(catalog=name, column=column) for name, column in catalogs.items())


def _rows_written(catalogs: Iterable[str]) -> str:
    return f"""(
        SELECT sum(pg_stat_get_xact_tuples_inserted(id) + pg_stat_get_xact_tuples_updated(id)
                   + pg_stat_get_xact_tuples_deleted(id))
        FROM unnest('{{{",".join(catalogs)}}}'::regclass[]) AS id)"""


# Returns Counts.
_COUNTS: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.catalog_counts(OUT compared bigint, OUT unreadable bigint, OUT not_replicated bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    SELECT {_rows_written(_COMPARED)}, {_rows_written(_UNREADABLE)}, {_rows_written(_NOT_REPLICATED)}
    INTO compared, unreadable, not_replicated;
END $$"""

# Returns a CatalogState. It is STABLE, so that it sees the snapshot of the query that calls it. A row's version is its
# xmin, except in pg_class, whose rows also change when a relation only gets new contents.
_STATE: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.catalog_state(
    OUT temporary text, OUT permanent text, OUT temporary_names text[], OUT relations bigint[]
) LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
BEGIN
    WITH relation AS (
        SELECT oid, xmin, relname, relnamespace, hashtext(ROW(
            relname, relnamespace, relkind, relowner, relacl, reloptions, relam, reltablespace, relpersistence,
            relrowsecurity, relforcerowsecurity, relreplident, reloftype)::text) AS version
        FROM pg_class WHERE oid >= 16384 OR age(xmin) <= 0
    ), object (id, namespace, xmin) AS (
        {_union("SELECT oid, {column}, xmin FROM {catalog}", _IN_SCHEMA)}
        UNION ALL
        {_union("SELECT o.oid, relnamespace, o.xmin FROM {catalog} o JOIN relation r ON r.oid = {column}", _OF_TABLE)}
        UNION ALL SELECT oid, oid, xmin FROM pg_namespace WHERE nspname !~ '^pg_'
    ), own_object AS (
        SELECT * FROM object WHERE id >= 16384 OR age(xmin) <= 0
    ), detail (id, xmin) AS (
        {_union("SELECT {column}::oid, xmin FROM {catalog}", _DETAILS)}
        UNION ALL SELECT objid, xmin FROM pg_depend WHERE deptype IN ('e', 'x')  -- on an extension
    ), part (namespace, version) AS (
        SELECT relnamespace, version FROM relation
        UNION ALL SELECT namespace, xmin::text::bigint FROM own_object
        UNION ALL SELECT coalesce(namespace, 0), detail.xmin::text::bigint FROM detail
        LEFT JOIN (SELECT id, namespace FROM own_object UNION ALL SELECT oid, relnamespace FROM relation) o USING (id)
        WHERE id >= 16384 OR age(detail.xmin) <= 0
    ), ignored AS (
        SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_toast' OR pg_is_other_temp_schema(oid)
    ), visible AS (
        SELECT namespace = pg_my_temp_schema() AND namespace <> 0 AS is_temporary, version FROM part
        WHERE namespace NOT IN (TABLE ignored)
    )
    SELECT (SELECT ROW(count(*), sum(version))::text FROM visible WHERE is_temporary),
        (SELECT ROW(count(*), sum(version))::text FROM visible WHERE NOT is_temporary),
        ARRAY(SELECT relname::text FROM relation WHERE relnamespace = pg_my_temp_schema()),
        ARRAY(SELECT ARRAY[oid::bigint, xmin::text::bigint] FROM relation
              WHERE relnamespace <> pg_my_temp_schema() AND relnamespace NOT IN (TABLE ignored))
    INTO temporary, permanent, temporary_names, relations;
END $$"""

FUNCTIONS: Final = (_COUNTS, _STATE)

COUNT: Final = "SELECT *, pg_catalog.current_setting('transaction_read_only') = 'on' FROM raftlog.catalog_counts()"
STATE: Final = "SELECT * FROM raftlog.catalog_state()"

# Those of these relations that this transaction has emptied or refreshed. Another may have changed the others.
_REFILLED: Final = """
SELECT oid::bigint, format('%%s.%%I', relnamespace::regnamespace, relname), relkind = 'm', relispopulated FROM pg_class
WHERE oid = ANY (%s::oid[]) AND relkind IN ('r', 'm') AND oid IN (
    SELECT relation FROM pg_lock_status() WHERE pid = pg_backend_pid() AND mode ~ '^(Access)?ExclusiveLock')
ORDER BY oid"""
USES_TEMPORARY: Final = """
SELECT EXISTS (SELECT FROM pg_lock_status() l JOIN pg_class c ON c.oid = l.relation
               WHERE l.pid = pg_backend_pid() AND c.relnamespace = pg_my_temp_schema())"""


class Counts(NamedTuple):
    """The result of COUNT: the catalog rows that the transaction has written, even if that was rolled back."""

    compared: int
    unreadable: int
    not_replicated: int
    is_read_only: bool


class CatalogState(NamedTuple):
    """The result of STATE. Its summaries change with the definition of any object of their kind."""

    temporary: str  # a summary of the session's temporary objects
    permanent: str  # and of the permanent ones
    temporary_names: list[str]  # of the temporary relations
    relations: list[list[int]]  # the OID and the version of each permanent relation

    def changed_relations(self, before: CatalogState) -> list[int]:
        versions = {relation[0]: relation[1] for relation in before.relations}
        return [oid for oid, version in self.relations if versions.get(oid) != version]


class Refilled(NamedTuple):
    """A table after TRUNCATE, or a materialized view after REFRESH."""

    oid: int
    sql_name: str
    is_view: bool
    is_populated: bool


def refilled(cursor: psycopg.Cursor[Any], before: CatalogState, after: CatalogState) -> list[Refilled]:
    """Return them in the order of their creation, in which a view follows those that it reads."""
    changed = after.changed_relations(before)
    return [Refilled(*row) for row in query(cursor, _REFILLED, changed)] if changed else []
