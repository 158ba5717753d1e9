"""Tells migrations which tables are in the other database. An old migration may predate the move of its models."""

from django.db import DEFAULT_DB_ALIAS, router
from django.db.models import Model

from raftlog.client.routing import is_replicated_alias
from raftlog.conf import current_settings


def is_elsewhere(model: type[Model], alias: str) -> bool:
    """Return whether the model is migrated only on the other side. A deleted model may be migrated on both."""
    owner = model._meta.auto_created  # of a many-to-many table
    model = owner if isinstance(owner, type) else model._meta.concrete_model or model
    is_in_replicated = router.allow_migrate_model(current_settings().database, model)
    if is_replicated_alias(alias):
        return not is_in_replicated
    return is_in_replicated and not router.allow_migrate_model(DEFAULT_DB_ALIAS, model)
