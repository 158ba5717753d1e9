"""Says which of a table's definitions its model declares. Django gives those to a new table on either engine."""

import re
from typing import Any, Final

from django.db import connections
from django.db.models import ForeignKey, Model, UniqueConstraint
from django.db.models.deletion import DatabaseOnDelete

from raftlog.contrib.beside_default.moving.definitions import postgresql, sqlite
from raftlog.contrib.beside_default.moving.definitions.definition import Definition, foreign_key_text

# The kinds that Meta.constraints and Meta.indexes create.
NAMED_KINDS: Final = ("check constraint", "exclusion constraint", "unique constraint", "index")


def is_declared(definition: Definition, model: type[Model], alias: str) -> bool:
    """Return whether the model explains this definition of its table in `alias`."""
    meta: Any = model._meta
    if is_in_meta(definition, model):
        return True
    match definition.kind:
        case "primary key":
            return set(definition.columns) == {field.column for field in meta.pk_fields}
        case "unique constraint":
            return set(definition.columns) in _unique_columns(model)
        case "index":
            indexed = [{field.column} for field in meta.local_concrete_fields if field.db_index or field.unique]
            return set(definition.columns) in indexed or _is_spatial_index(definition, model)
        case "comment":
            return bool(meta.db_table_comment)
        case "tablespace":
            return bool(definition.name == meta.db_tablespace)
    field = field_of(definition, model)
    return field is not None and _is_of_field(definition, field, alias)


def _is_of_field(definition: Definition, field: Any, alias: str) -> bool:
    if definition.kind == "check constraint":
        return _is_check_of_field(definition, field, alias)
    if definition.kind == "foreign key":
        return _is_key_of_field(definition, field)
    return _is_of_column(definition, field, alias)


def is_in_meta(definition: Definition, model: type[Model]) -> bool:
    names = {each.name for each in (*model._meta.constraints, *model._meta.indexes)}
    return definition.kind in NAMED_KINDS and definition.name in names


def field_of(definition: Definition, model: type[Model]) -> Any:
    """Return the field of the definition's only column, or None."""
    return next((field for field in model._meta.local_concrete_fields if (field.column,) == definition.columns), None)


def _is_spatial_index(index: Definition, model: type[Model]) -> bool:
    columns = [field.column for field in model._meta.local_concrete_fields if getattr(field, "spatial_index", False)]
    return any(re.match(rf' USING gist \((st_convexhull\()?"?{re.escape(str(each))}\b', index.text) for each in columns)


def _unique_columns(model: type[Model]) -> list[set[str]]:
    meta: Any = model._meta
    groups = [
        *meta.unique_together,
        *([field.name] for field in meta.local_concrete_fields if field.unique),
        *(each.fields for each in meta.constraints if isinstance(each, UniqueConstraint) and not each.condition),
    ]
    return [{meta.get_field(name).column for name in group} for group in groups if group]


def _is_of_column(definition: Definition, field: Any, alias: str) -> bool:
    connection, text = connections[alias], definition.text
    parameters, is_sqlite = field.db_parameters(connection), connection.vendor == "sqlite"
    db_type = parameters["type"] or ""
    match definition.kind.removesuffix(" of the column"):
        case "type":
            expected = sqlite.type_text(db_type) if is_sqlite else postgresql.type_text(alias, db_type)
            return expected in (text, None)
        case "size":
            return text == postgresql.size_text(db_type)
        case "NOT NULL constraint":
            return not field.null
        case "default":
            return bool(field.has_db_default()) or is_serial(definition, field)
        case "identity":
            return field is field.model._meta.auto_field
        case "expression":
            return bool(field.generated)
        case "collation":
            return text == (parameters.get("collation") or "").lower()
        case "comment":
            return bool(text == field.db_comment)
    return False


def _is_check_of_field(definition: Definition, field: Any, alias: str) -> bool:
    connection = connections[alias]
    if not (condition := field.db_parameters(connection)["check"]):
        return False
    if connection.vendor == "sqlite":
        return definition.text == sqlite.check_text(condition)
    return definition.name.endswith("_check")  # PostgreSQL rewrites the condition, but it and Django use this suffix


def _is_key_of_field(definition: Definition, field: Any) -> bool:
    if not isinstance(field, ForeignKey):
        return False
    on_delete: Any = field.remote_field.on_delete
    action = on_delete.operation if isinstance(on_delete, DatabaseOnDelete) else "NO ACTION"
    return definition.text == foreign_key_text(definition.columns, field.target_field.model._meta.db_table, action)


def is_serial(definition: Definition, field: Any) -> bool:
    """Return whether this is the default that Django gave to an automatic key before it used identity columns."""
    is_automatic = field is not None and field is field.model._meta.auto_field
    return is_automatic and definition.kind == "default of the column" and definition.text.startswith("nextval(")
