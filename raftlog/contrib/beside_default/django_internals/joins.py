"""Shows raftlog each join and subquery that the ORM compiles, on any backend. Django has no hook for that.

An earlier step would not do, because the ORM sets up a join for `owner__pk` too, and then finds that it needs none.
"""

import inspect
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any, Final

from django.db.models import Model
from django.db.models.sql import compiler as compiler_module
from django.db.models.sql.compiler import SQLCompiler
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.query import Query

from raftlog.utils.upstream import require

require(Join, "as_sql", "join_field")
require(Query, "add_ordering", "as_sql", "alias_map", "alias_refcount", "combined_queries")
require(SQLCompiler, "get_combinator_sql")
require(compiler_module, "select_related_descend")

# These order by the name of the primary key's field where they mean `pk`.
_ORDERING_BY_PRIMARY_KEY: Final = (
    "django.core.management.commands.dumpdata",
    "django.db.backends.base.creation",
    "django.forms.models",
)


def check_joins(check: Callable[[Any], None]) -> None:
    """Call `check` with the field or reverse relation of each join. Call this once."""
    compile_join = Join.as_sql

    @wraps(compile_join)
    def check_and_compile(join: Any, *args: Any, **kwargs: Any) -> Any:
        if hasattr(join.join_field, "model"):  # a hand-made join's field may belong to none
            check(join.join_field)
        return compile_join(join, *args, **kwargs)

    Join.as_sql = check_and_compile  # type: ignore[method-assign,assignment]


def check_subqueries(check: Callable[[type[Model], type[Model]], None]) -> None:
    """Call `check` with the outer and the inner model of each subquery, and of each part of a union. Call this once."""
    compile_subquery, compile_union = Query.as_sql, SQLCompiler.get_combinator_sql

    def check_models(outer: Any, inner: Any) -> None:
        if outer.model is not None and inner.model is not None:  # the validation of a constraint has no model
            for model in _base_models(inner):
                check(outer.model, model)

    @wraps(compile_subquery)
    def compile_and_check(query: Any, compiler: Any, *args: Any, **kwargs: Any) -> Any:
        compiled = compile_subquery(query, compiler, *args, **kwargs)  # for none(), this raises EmptyResultSet
        check_models(compiler.query, query)
        return compiled

    @wraps(compile_union)
    def check_and_compile_union(compiler: Any, *args: Any, **kwargs: Any) -> Any:
        for part in compiler.query.combined_queries:
            check_models(compiler.query, part)
        return compile_union(compiler, *args, **kwargs)

    Query.as_sql = compile_and_check  # type: ignore[method-assign,assignment]
    SQLCompiler.get_combinator_sql = check_and_compile_union  # type: ignore[method-assign,assignment]


def limit_implicit_joins(are_apart: Callable[[type[Model], type[Model]], bool]) -> None:
    """Keep a select_related() without arguments from following a key to a model that is apart. Call this once."""
    descends = compiler_module.select_related_descend  # type: ignore[attr-defined]

    @wraps(descends)
    def descends_in_one_database(field: Any, restricted: bool, *args: Any, **kwargs: Any) -> bool:
        if not descends(field, restricted, *args, **kwargs):
            return False
        return restricted or not are_apart(field.model, field.related_model)

    compiler_module.select_related_descend = descends_in_one_database  # type: ignore[attr-defined]


def order_by_primary_keys(are_apart: Callable[[type[Model], type[Model]], bool]) -> None:
    """Order by the key's own value where Django orders by a primary key that refers to a model in the other database.

    The key's name would otherwise stand for the Meta.ordering of the target. A project that asks for that ordering
    itself must not get another, so only Django's own calls are changed. Call this once.
    """
    add_ordering = Query.add_ordering

    @wraps(add_ordering)
    def add_key(query: Any, *ordering: Any) -> None:
        key = query.model and query.model._meta.pk
        is_named = key and key.is_relation and ordering == (key.name,)
        if is_named and are_apart(key.model, key.related_model) and _means_primary_key():
            ordering = (key.attname,)
        add_ordering(query, *ordering)

    Query.add_ordering = add_key  # type: ignore[method-assign,assignment]


def _means_primary_key() -> bool:
    """Return whether order_by() was called by one of Django's modules that mean `pk` by the key's name.

    The overriding methods of a project's own QuerySet are passed over.
    """
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name in ("_means_primary_key", "add_key", "add_ordering", "order_by"):
        frame = frame.f_back
    return frame is not None and frame.f_globals.get("__name__") in _ORDERING_BY_PRIMARY_KEY


def _base_models(query: Any) -> Iterator[type[Model]]:
    """Yield the query's model, and the models of the tables that it begins with.

    The subquery that exclude() makes keeps the outer model, but begins with the table of a related one.
    """
    yield query.model
    options = query.model._meta
    for alias, table in query.alias_map.items():
        if isinstance(table, BaseTable) and query.alias_refcount[alias] and table.table_name != options.db_table:
            models = options.apps.get_models(include_auto_created=True)
            yield from (model for model in models if model._meta.db_table == table.table_name)
