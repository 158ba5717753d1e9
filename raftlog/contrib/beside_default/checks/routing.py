"""The system checks that the routers send every replicated model to the replicated database, and that it fits there.

Django takes the answer of the first router that has one, and uses `default` if none has.
"""

import difflib
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from django.apps import apps
from django.core.cache.backends.db import DatabaseCache
from django.core.checks import CheckMessage
from django.db import DEFAULT_DB_ALIAS, connections, models, router

from raftlog.backends.base import ReplicatedWrapper
from raftlog.checks import error
from raftlog.client.routing import is_replicated
from raftlog.conf import Settings
from raftlog.conf.aliases import is_second_alias
from raftlog.models import ReplicatedModel

SHOWN: Final = 5  # models in a message


def check_routers(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E033 if a replicated model would be written, read or migrated elsewhere."""
    alias = settings.database
    if alias not in connections.settings:
        return
    yield from _check_app_labels()
    cache_entry = DatabaseCache("", {}).cache_model_class  # it is routed like a model, but belongs to no app
    labels = defaultdict(list)
    for model in [*apps.get_models(include_auto_created=True), cache_entry]:
        if _is_declared_replicated(model) and (problem := _routing_problem(model, alias)):
            labels[problem].append(f"{model._meta.app_label}.{model._meta.object_name}")
    for problem, found in labels.items():
        found.sort(key=lambda label: (label.startswith("raftlog"), label))  # the project's own models first
        listed = ", ".join(found[:SHOWN]) + (f" and {len(found) - SHOWN} more" if len(found) > SHOWN else "")
        message = f"{listed} must be in DATABASES[{alias!r}], but would {problem}."
        hint = "Put 'raftlog.routers.ReplicatedRouter', or your subclass of it, first in DATABASE_ROUTERS."
        yield error("E033", message, hint)


def check_decimals(settings: Settings) -> Iterator[CheckMessage]:
    """Yield E036 if a replicated SQLite database would lose the exact decimals that `default` has."""
    alias = settings.database
    if alias not in connections.settings or connections[alias].vendor != "sqlite":
        return
    default = connections[DEFAULT_DB_ALIAS]
    if default.vendor in ("sqlite", "unknown"):  # the latter if DATABASES["default"] is empty
        return
    labels = sorted(
        str(field)
        for model in apps.get_models()
        for field in model._meta.local_fields
        if field.get_internal_type() == "DecimalField" and is_replicated(model)
    )
    if labels:
        message = (
            f"{', '.join(labels)}: DATABASES[{alias!r}] is SQLite, which has no exact decimals as "
            f"{default.display_name} has. It keeps 15 digits, and finds 0.70 + 0.10 to be less than 0.80."
        )
        hint = (
            "Replicate on PostgreSQL. Or add a BigIntegerField for whole cents, fill it in a data migration, and then "
            "remove the decimal field. Silence raftlog.E036 until then, or for good if approximate values will do."
        )
        yield error("E036", message, hint)


def _check_app_labels() -> Iterator[CheckMessage]:
    """Yield E033 for each misspelled label in a router's `app_labels`.

    A label that resembles no app is allowed, because some settings of a project may not install that app.
    """
    labels = {"django_cache": "django_cache"} | {
        spelling.lower(): app.label for app in apps.get_app_configs() for spelling in (app.name, app.label)
    }
    for each in router.routers:
        listed = getattr(each, "app_labels", ()) if hasattr(each, "is_replicated") else ()
        if isinstance(listed, str):
            yield error("E033", f"app_labels is the string {listed!r}.", f"Use a set, such as {{{listed!r}}}.")
            continue
        for label in sorted(set(listed).difference(labels.values())):
            spelling = label.strip().lower().partition(".apps.")[0]
            closest = difflib.get_close_matches(spelling, labels, n=1, cutoff=0.8)
            if closest or not label.isidentifier():
                hint = f"Use {labels[closest[0]]!r}." if closest else "Use the last part of the app's name."
                yield error("E033", f"app_labels lists {label!r}, which is not the label of an installed app.", hint)


def _is_declared_replicated(model: type[models.Model]) -> bool:
    """Return whether the model's base class or a router makes it replicated. The project may lack ReplicatedRouter."""
    owner = getattr(model._meta, "auto_created", False)
    if isinstance(owner, type):
        return _is_declared_replicated(owner)
    if issubclass(model, ReplicatedModel) or model._meta.app_label == "raftlog":
        return True
    return any(each.is_replicated(model) for each in router.routers if hasattr(each, "is_replicated"))


def _routing_problem(model: type[models.Model], alias: str) -> str | None:
    written = router.db_for_write(model)
    if written != alias and not (
        is_second_alias(written, alias) and isinstance(connections[written], ReplicatedWrapper)
    ):
        return f"be written to {written!r}"
    if alias == DEFAULT_DB_ALIAS:
        # The project's read replicas are then copies of the replicated database, and a router such as that of
        # django-tenants decides in which of its schemas a table is created.
        return None
    read = router.db_for_read(model)
    if read != alias and not is_second_alias(read, alias):
        return f"be read from {read!r}"
    # Django does not ask about a many-to-many table, which it creates together with its owner's.
    is_migrated = model._meta.managed and not model._meta.proxy and not getattr(model._meta, "auto_created", False)
    if is_migrated and not router.allow_migrate_model(alias, model):
        return "not be migrated there"
    return None
