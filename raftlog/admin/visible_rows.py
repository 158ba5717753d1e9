"""Removes what row_access.py does not grant from the rows of a log entry or of a comparison (rule: secrets)."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from django.db.models import Model

from raftlog.admin.row_access import Grant, RowAccess
from raftlog.admin.stored_values import ROW_OPERATIONS, key_as_text, key_of
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.operations.divergence.table_reader import COMPUTED
from raftlog.utils.redaction import OMITTED

MAX_LOOKUPS: Final = 200  # rows of one entry. The project's admin may query for each, so further rows are hidden

type Change = dict[str, Any]


def restrict_changes(
    access: RowAccess, entries: Iterable[list[Change]], listed: Iterable[Change] | None = None
) -> None:
    """Edit the changes of each entry in place. The key and the values of a hidden row become None.

    If a page shows only the `listed` rows, all others are hidden without a question.
    """
    identities = None if listed is None else set(map(id, listed))
    by_model: dict[type[Model], list[tuple[str | None, Change]]] = defaultdict(list)
    for changes in entries:
        for model, key, change in _rows_of_models(access, changes):
            if identities is None or id(change) in identities:
                by_model[model].append((key, change))
            else:
                _hide(change)
    for model, rows in by_model.items():
        access.look_up(model, (key for key, _ in rows))
        for key, change in rows:
            if grants := access.grants(model, key):
                _restrict_change(access, model, grants, change)
            else:
                _hide(change)


def _rows_of_models(access: RowAccess, changes: list[Change]) -> Iterator[tuple[type[Model], str | None, Change]]:
    """Yield one entry's rows with their keys, or None beyond the limit. Hide those of a table without a model."""
    lookups: set[tuple[type[Model], str | None]] = set()
    for change in changes:
        if change["operation"] not in ROW_OPERATIONS:
            continue
        if (model := models_by_table().get(change["table"])) is None:
            if not access.is_superuser:
                _hide(change)
            continue
        key = key_of(change)
        if access.needs_query(model, key) and (model, key) not in lookups:
            if len(lookups) < MAX_LOOKUPS:
                lookups.add((model, key))
            else:
                key = None
        yield model, key, change


def _hide(change: dict[str, Any]) -> None:
    change.update({part: None for part in ("key", "values") if part in change})


def _restrict_change(access: RowAccess, model: type[Model], grants: list[Grant], change: dict[str, Any]) -> None:
    former = change.get("former_columns", ())
    if change["operation"] != "add":
        for part in ("key", "values"):
            if change.get(part):
                change[part] = _granted(access, model, grants, change[part], former)
        return
    # The key of an addition is a condition in SQL, which may quote any column.
    if key_of(change) is None and not _shows_whole_table(access, model):
        change["key"] = {}
    # An amount is the difference from an earlier value.
    with_history = [grant for grant in grants if grant.limited_to is None]
    change["values"] = {
        name: value
        for name, value in change["values"].items()
        if _granted(access, model, with_history if name.endswith("+") else grants, {name.removesuffix("+"): value})
    }


def visible_differences(access: RowAccess, table: str, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return what the user may see of the rows in which a table differs between two nodes."""
    if (model := models_by_table().get(table.removesuffix(COMPUTED))) is None:
        return rows if access.is_superuser else []
    access.look_up(model, [_key_of_difference(model, row) for row in rows if "key" in row])
    visible = []
    for row in rows:
        if "key" not in row:  # a message of the database, which may quote any value
            if _shows_whole_table(access, model):
                visible.append(row)
            continue
        if grants := access.grants(model, _key_of_difference(model, row)):
            visible.append(_restrict_difference(access, model, grants, row))
    return visible


def _key_of_difference(model: type[Model], row: dict[str, Any]) -> str | None:
    return key_as_text(model, row["key"][0]) if len(row["key"]) == 1 else None


def _restrict_difference(
    access: RowAccess, model: type[Model], grants: list[Grant], row: dict[str, Any]
) -> dict[str, Any]:
    """Return a row that differs between two nodes, with the values that the user may not see omitted.

    A column is hidden on both nodes or on neither, so that the result does not tell whether a hidden one differs.
    """
    sides = {side: row[side] for side in ("reference", "node") if row[side]}
    hidden = {
        column for values in sides.values() for column in values.keys() - _granted(access, model, grants, values).keys()
    }
    restricted = {
        side: {column: OMITTED if column in hidden else value for column, value in values.items()}
        for side, values in sides.items()
    }
    return row | restricted


def _granted(
    access: RowAccess, model: type[Model], grants: list[Grant], values: dict[str, Any], former: Collection[str] = ()
) -> dict[str, Any]:
    """Return the values of a row that the grants allow.

    Only a superuser sees a column that has no field, or whose name may belong to another field by now, because no admin
    can be asked about it.
    """
    fields = {field.column: field for field in model._meta.local_concrete_fields if field.column not in former}
    return {
        column: value
        for column, value in values.items()
        if (any(grant.allows(fields[column], value) for grant in grants) if column in fields else access.is_superuser)
    }


def _shows_whole_table(access: RowAccess, model: type[Model]) -> bool:
    grants = access.grants(model, None)
    return all(any(grant.allows(field, None) for grant in grants) for field in model._meta.local_concrete_fields)
