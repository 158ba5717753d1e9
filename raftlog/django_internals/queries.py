"""Reads and writes rows without model instances, and inspects querysets."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Any

from django.db import connections
from django.db.models import Field, QuerySet
from django.db.models.sql import InsertQuery, Query
from django.db.models.sql.compiler import SQLCompiler

from raftlog.utils.upstream import require

require(InsertQuery, "insert_values", "get_compiler")
require(Query, "has_filters", "is_sliced", "combinator")
require(SQLCompiler, "results_iter")


def stream_rows(values: QuerySet[Any, Any], chunk_size: int) -> Iterator[Sequence[Any]]:
    """Like iterator(), but ignore DISABLE_SERVER_SIDE_CURSORS, which a pool requires only outside a transaction."""
    is_chunked = connections[values.db].in_atomic_block
    yield from values.query.get_compiler(values.db).results_iter(chunked_fetch=is_chunked, chunk_size=chunk_size)


def insert_raw(table: QuerySet[Any], objects: list[Any], fields: list[Field[Any, Any]]) -> None:
    """Insert the objects' attributes as they are. Unlike bulk_create(), this skips `auto_now` and any parent tables."""
    size = max(1, connections[table.db].ops.bulk_batch_size(fields, objects))
    for batch in batched(objects, size):
        query = InsertQuery(table.model)
        query.insert_values(fields, list(batch), raw=True)
        query.get_compiler(table.db).execute_sql()


def selects_all_rows(queryset: QuerySet[Any]) -> bool:
    """Return whether a queryset certainly has every row of its model. Runs no query."""
    everything = QuerySet[Any](queryset.model)
    if queryset.query.has_filters() or queryset.query.is_sliced or queryset.query.combinator:
        return False
    # A join or DISTINCT ON can leave rows out too.
    ours, theirs = (str(each.order_by().values("pk").query) for each in (queryset, everything))
    return queryset.db == everything.db and ours == theirs
