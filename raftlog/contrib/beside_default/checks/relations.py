"""Finds the relations between the replicated database and another one that cannot work (E018)."""

import sys
from collections.abc import Collection, Iterator
from typing import Any

from django.apps import apps
from django.db import models, router

from raftlog.client.routing import is_replicated
from raftlog.conf.locations import is_installed
from raftlog.contrib.beside_default.relations import may_cross
from raftlog.contrib.beside_default.whole_database import WHOLE_DATABASE


def find_crossing(alias: str) -> Iterator[tuple[str, str, str]]:
    """Yield the ID, message and hint of E018 if a crossing relation needs a constraint, a cascade or a join."""
    relations = [
        field
        for model in apps.get_models()
        for field in model._meta.get_fields()
        if not isinstance(field, models.ForeignObjectRel) and field.model is model
        if field.is_relation and not may_cross(field)
    ]
    if found := _crossing(relations, added=()):
        yield "E018", f"{_names(found)}: one side is in DATABASES[{alias!r}], the other is not.", _hint(relations)


def _crossing(relations: list[Any], added: Collection[str]) -> list[Any]:
    """Return the relations that would cross if the apps with the `added` labels were replicated too."""
    found = [field for field in relations if len({_is_local(end, added) for end in _ends(field)}) > 1]
    return sorted(found, key=_name)


def _ends(field: Any) -> list[type[models.Model]]:
    ends = [field.model, field.related_model, getattr(field.remote_field, "through", None)]
    if hasattr(field, "ct_field"):  # a GenericForeignKey looks for the content type in its own model's database
        ends += [each.related_model for each in field.model._meta.fields if each.name == field.ct_field]
    return [end for end in ends if isinstance(end, type)]  # Django's own checks report a model that is still a string


def _is_local(model: type[models.Model], added: Collection[str]) -> bool:
    return _routed_label(model) not in added and not is_replicated(model, for_write=True)


def _routed_label(model: type[models.Model]) -> str:
    """Return the app label by which the model is routed. A proxy follows its concrete model, even to another app."""
    return (model._meta.concrete_model or model)._meta.app_label


def _labels_to_add(relations: list[Any]) -> set[str]:
    """Return the apps to replicate so that none of these relations crosses. Each app may bring in further ones."""
    added: set[str] = set()
    while found := _crossing(relations, added):
        added |= {_routed_label(end) for field in found for end in _ends(field) if _is_local(end, added)}
    return added


def _is_of_package(field: Any) -> bool:
    """Return whether an installed package declares the field, as Django does the `groups` of a project's user model."""
    return any(
        each.creation_counter == field.creation_counter  # an inherited field is a copy, which keeps this number
        for base in field.model.__mro__
        if hasattr(base, "_meta") and _is_installed_model(base)
        for each in (*base._meta.local_fields, *base._meta.local_many_to_many, *base._meta.private_fields)
    )


def _is_installed_model(model: type[models.Model]) -> bool:
    return is_installed(getattr(sys.modules.get(model.__module__), "__file__", None) or "")


def _hint(relations: list[Any]) -> str:
    """Return the hint of E018.

    It covers the relations that cross only once the advice is followed, so that one run of `check` is enough.
    """
    required = _labels_to_add([field for field in relations if _is_of_package(field)])
    own = _crossing(relations, required)
    sentences = []
    if required:
        sentences.append(
            "The relations of an installed package cannot be changed, so replicate these apps together, in a subclass "
            f"of ReplicatedRouter: {_app_labels(required)}."
        )
        if own:
            sentences.append(f"That leaves your own {_names(own)} between the databases.")
    if own:
        sentences.append(_advise_same_database(relations, own))
        sentences.extend(_advise_changes(own))
    sentences.extend(_advise_whole_database(required, _labels_to_add(relations)))
    return " ".join(sentences)


def _advise_whole_database(required: set[str], sufficient: set[str]) -> Iterator[str]:
    """Yield the advice to replicate the whole database, if most tables would have to be replicated anyway.

    That is judged by the apps that must be replicated (`required`), and by those that would end all crossing relations
    (`sufficient`).
    """
    tables = [
        model
        for model in apps.get_models(include_auto_created=True)
        if not model._meta.proxy and not model.__module__.startswith("raftlog.")
    ]
    for added in filter(None, (required, sufficient)):
        count = sum(not _is_local(model, added) for model in tables)
        if 2 * count > len(tables):
            yield (
                f"Adding {', '.join(sorted(added))} would replicate {count} of your {len(tables)} tables, so it is "
                f"simpler to {WHOLE_DATABASE}."
            )
            return


def _advise_same_database(relations: list[Any], own: list[Any]) -> str:
    if any(_is_installed_model(end) for field in own for end in _ends(field)):
        return f"Put both models in the same database, as {_app_labels(_labels_to_add(relations))} does."
    return "Put both models in the same database."


def _advise_changes(own: list[Any]) -> Iterator[str]:
    keys = [field for field in own if isinstance(field, models.ForeignKey) and not field.remote_field.parent_link]
    if keys:
        key = keys[0]
        kind = "OneToOneField" if key.one_to_one else "ForeignKey"
        yield (
            "Or change these two options of a key, and keep its name and its other options, so that its column stays: "
            f"{key.name} = models.{kind}({key.related_model._meta.label!r}, on_delete=models.DO_NOTHING, "
            "db_constraint=False). Deleting the row that it refers to then leaves the key as it is."
        )
    if len(keys) < len(own):
        yield (
            "Inheritance, many-to-many fields, generic relations and tags cannot cross databases. To replace one, "
            "first copy its rows to a model whose ForeignKey has on_delete=models.DO_NOTHING and db_constraint=False, "
            "and silence raftlog.E018 until then."
        )


def _app_labels(added: set[str]) -> str:
    """Return the router's `app_labels` as a line of code, with the added labels and those that it already has."""
    labels = added.union(
        *(getattr(each, "app_labels", ()) for each in router.routers if hasattr(each, "is_replicated"))
    )
    listed = ", ".join(f'"{label}"' for label in sorted(labels))
    return f"app_labels = {{{listed}}}"


def _names(fields: list[Any]) -> str:
    return ", ".join(map(_name, fields))


def _name(field: Any) -> str:
    return f"{field.model._meta.label}.{field.name}"
