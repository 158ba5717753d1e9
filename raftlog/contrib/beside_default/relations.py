"""Which relations may cross the two databases, and the refusal of a query that would need both.

The refusal cannot be left to the database, because `default` may still have the old table of a replicated model.
"""

from collections.abc import Iterator
from typing import Any

from django.db import NotSupportedError
from django.db.models import DO_NOTHING, ForeignObject, Model

from raftlog.client.routing import is_replicated
from raftlog.conf import current_settings


def may_cross(field: Any) -> bool:
    """Return whether the relation needs no constraint, no cascade and no join of its own, as inheritance would."""
    if not isinstance(field, ForeignObject) or not (field.many_to_one or field.one_to_one):
        return False
    relation = field.remote_field
    return relation.on_delete is DO_NOTHING and not relation.parent_link and not getattr(field, "db_constraint", False)


def keys_between(first: type[Model], second: type[Model]) -> Iterator[ForeignObject[Any, Any]]:
    """Yield the foreign keys from either model to the other."""
    for source, target in (first, second), (second, first):
        for field in source._meta.fields:
            if isinstance(field, ForeignObject) and issubclass(target, _concrete(field.related_model)):
                yield field


def are_apart(first: type[Model], second: type[Model]) -> bool:
    """Return whether only one of the models is replicated."""
    return first is not second and is_replicated(first) != is_replicated(second)


def check_join(relation: Any) -> None:
    """Raise NotSupportedError if this field, or reverse relation, leads to the other database."""
    source, target = relation.model, relation.related_model
    if are_apart(source, target):
        field = getattr(relation, "field", relation)
        fix = "use prefetch_related() instead of select_related(), and filter or order by the key"
        if field.concrete:
            fix += f" ({field.attname})"
        raise _refusal(f"The join over {field}", source, target, fix)


def check_subquery(outer: type[Model], inner: type[Model]) -> None:
    """Raise NotSupportedError if the models are in different databases."""
    if are_apart(outer, inner):
        keys = " or ".join(map(str, keys_between(outer, inner)))
        subject = f"The subquery for {keys}" if keys else f"A subquery of {outer._meta.label}"
        raise _refusal(subject, outer, inner, "fetch the keys first, with list()")


def _refusal(subject: str, source: type[Model], target: type[Model], fix: str) -> NotSupportedError:
    replicated, local = (source, target) if is_replicated(source) else (target, source)
    return NotSupportedError(
        f"{subject} needs {replicated._meta.label}, which is in {current_settings().database!r}, and "
        f"{local._meta.label}, which is not. A join or subquery cannot cross databases, so {fix}."
    )


def _concrete(model: Any) -> Any:
    return model._meta.concrete_model
