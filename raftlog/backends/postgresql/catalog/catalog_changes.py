"""Asks the server what a statement has changed in the catalogs (rules: observed effects, stored code).

Counting the catalog rows that the transaction has written is cheap, and shows that most statements have changed
nothing. Only if a count has risen are the catalogs compared with their earlier state. A cursor that was declared before
the statement still sees that state, and costs little unless the cursor is read.

Runs in the connection's thread, inside its transaction.
"""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.sql.files import load_sql

# Catalogs of objects that have a schema, and so may be temporary, with the column that names the schema.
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
# Catalogs of objects that belong to a table, with the column that names the table.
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


def _array(catalogs: Iterable[str]) -> str:
    return "'{" + ",".join(catalogs) + "}'::regclass[]"


_SQL: Final = load_sql(
    __name__,
    compared_catalogs=_array(_COMPARED),
    unreadable_catalogs=_array(_UNREADABLE),
    not_replicated_catalogs=_array(_NOT_REPLICATED),
    objects_in_schemas=_union("SELECT oid, {column}, xmin FROM {catalog}", _IN_SCHEMA),
    objects_of_tables=_union(
        "SELECT o.oid, relnamespace, o.xmin FROM {catalog} o JOIN relation r ON r.oid = {column}", _OF_TABLE
    ),
    details=_union("SELECT {column}::oid, xmin FROM {catalog}", _DETAILS),
)
USES_TEMPORARY: Final = _SQL["uses_temporary"]


FUNCTIONS: Final = (_SQL["catalog_counts"], _SQL["catalog_state"])

COUNT: Final = "SELECT *, pg_catalog.current_setting('transaction_read_only') = 'on' FROM raftlog.catalog_counts()"
COUNT_WRITES: Final = "SELECT compared + unreadable + not_replicated FROM raftlog.catalog_counts()"
STATE: Final = "SELECT * FROM raftlog.catalog_state()"


class Counts(NamedTuple):
    """The result of COUNT: the catalog rows that the transaction has written, even if that was rolled back."""

    compared: int  # in the catalogs that a CatalogState summarizes
    unreadable: int  # in catalogs that cannot be compared, because most roles may not read them
    not_replicated: int  # in the catalogs of objects that raftlog does not replicate, such as roles
    is_read_only: bool  # the transaction's access mode

    @property
    def total(self) -> int:
        """The number of rows written in all catalogs, which is also the result of COUNT_WRITES."""
        return self.compared + self.unreadable + self.not_replicated


class CatalogState(NamedTuple):
    """The result of STATE. The summaries change with the definition of any object of their kind."""

    temporary: str  # a summary of the session's temporary objects
    permanent: str  # a summary of the permanent objects
    temporary_names: list[str]  # of the temporary relations
    relations: list[list[int]]  # the OID and the version of each permanent relation

    def changed_relations(self, before: CatalogState) -> list[int]:
        versions = {relation[0]: relation[1] for relation in before.relations}
        return [oid for oid, version in self.relations if versions.get(oid) != version]


class Refilled(NamedTuple):
    """A table after TRUNCATE, or a materialized view after REFRESH."""

    oid: int
    schema: str
    name: str
    is_view: bool
    is_populated: bool

    @property
    def sql_name(self) -> str:
        return f"{quoted(self.schema)}.{quoted(self.name)}"


def refilled(cursor: psycopg.Cursor[Any], before: CatalogState, after: CatalogState) -> list[Refilled]:
    """Return the relations that the transaction has truncated or refreshed between two states.

    They are in the order of their creation, so that a view follows the relations that it reads.
    """
    changed = after.changed_relations(before)
    return [Refilled(*row) for row in query(cursor, _SQL["refilled_relations"], changed)] if changed else []
