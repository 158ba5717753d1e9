"""A database router for projects that replicate only some of their models, under a separate database alias.

    DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
    RAFTLOG = {"DATABASE": "replicated", …}

The router is stateless and therefore thread-safe.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from django.apps import apps
from django.db import models

from raftlog.conf import load_settings
from raftlog.models import ReplicatedModel


class ReplicatedRouter:
    """Routes subclasses of `ReplicatedModel` to `RAFTLOG["DATABASE"]` and keeps other models out of that database.

    Attributes:
        app_labels: The labels of apps whose models are all replicated. Set this in a subclass, for packages whose
            models you cannot derive from `ReplicatedModel`.
    """

    app_labels: Collection[str] = ()

    def is_replicated(self, model: type[models.Model]) -> bool:
        """Return whether the model belongs in the replicated database. A many-to-many table follows its owner."""
        owner = getattr(model._meta, "auto_created", False)  # DatabaseCache's imitation of a model lacks the attribute
        if isinstance(owner, type):
            return self.is_replicated(owner)
        return issubclass(model, ReplicatedModel) or model._meta.app_label in ("raftlog", *self.app_labels)

    def db_for_read(self, model: type[models.Model], **hints: Any) -> str | None:
        return load_settings().database if self.is_replicated(model) else None

    db_for_write = db_for_read

    def allow_relation(self, first: models.Model, second: models.Model, **hints: Any) -> bool | None:
        sides = {self.is_replicated(type(first)), self.is_replicated(type(second))}
        return sides == {True} if True in sides else None

    def allow_migrate(self, db: str, app_label: str, model_name: str | None = None, **hints: Any) -> bool | None:
        """Route an operation without a model (RunPython, RunSQL), or on a deleted model, like its app's models.

        If an app has both replicated and local models, give the operation `hints={"model_name": …}` or
        `hints={"replicated": True}`.
        """
        wanted = self._belongs(app_label, model_name or hints.get("model_name"), hints.get("replicated"))
        if wanted is None:
            return None
        in_alias = db == load_settings().database
        return in_alias if wanted else (False if in_alias else None)

    def _belongs(self, app_label: str, model_name: str | None, stated: bool | None) -> bool | None:
        """Return whether the operation belongs in the replicated database, or None if it can run anywhere."""
        if stated is not None:
            return stated
        if app_label in self.app_labels:
            return True
        if app_label not in apps.app_configs:
            return False
        known = {model._meta.model_name: model for model in apps.get_app_config(app_label).get_models()}
        if model_name and model_name.lower() in known:
            return self.is_replicated(known[model_name.lower()])
        sides = {self.is_replicated(model) for model in known.values()}
        return sides.pop() if len(sides) == 1 else None
