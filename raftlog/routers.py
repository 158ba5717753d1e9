"""A database router for projects that replicate only some of their models, under a separate database alias.

    DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
    RAFTLOG = {"DATABASE": "replicated", …}

The router is stateless and therefore thread-safe.
"""

from collections.abc import Callable, Collection
from typing import Any, cast

from django.apps import AppConfig, apps
from django.db import DEFAULT_DB_ALIAS, NotSupportedError, models, router
from django.db.migrations.state import StateApps

from raftlog.client import data_migrations
from raftlog.conf import current_settings
from raftlog.conf.locations import is_installed
from raftlog.contrib.beside_default.migrating import former_models
from raftlog.contrib.beside_default.moving.guard import refuse_unmoved
from raftlog.contrib.beside_default.moving.returning import alias_with_rows
from raftlog.contrib.beside_default.relations import keys_between, may_cross
from raftlog.models import ReplicatedModel

__all__ = ["ReplicatedRouter"]


class ReplicatedRouter:
    """Routes subclasses of `ReplicatedModel` to `RAFTLOG["DATABASE"]` and keeps other models out of that database.

    Attributes:
        app_labels: The labels of apps whose models are all replicated. Set this in a subclass, for packages whose
            models you cannot derive from `ReplicatedModel`.
    """

    app_labels: Collection[str] = ()

    def is_replicated(self, model: type[models.Model]) -> bool:
        """Return whether the model belongs in the replicated database.

        A many-to-many table follows its owner, and a proxy follows its concrete model.
        """
        owner = getattr(model._meta, "auto_created", False)  # DatabaseCache's imitation of a model lacks the attribute
        if isinstance(owner, type):
            return self.is_replicated(owner)
        if model._meta.proxy:
            return self.is_replicated(cast("type[models.Model]", model._meta.concrete_model))
        if _is_historical(model):
            return self._was_replicated(model)
        return issubclass(model, ReplicatedModel) or model._meta.app_label in ("raftlog", *self.app_labels)

    def db_for_read(self, model: type[models.Model], **hints: Any) -> str | None:
        return self._route(model, hints, router.db_for_read)

    def db_for_write(self, model: type[models.Model], **hints: Any) -> str | None:
        return self._route(model, hints, router.db_for_write)

    def allow_relation(self, first: models.Model, second: models.Model, **hints: Any) -> bool | None:
        """Allow a relation across the databases only between models that have a key without a constraint."""
        one, other = first._meta.model, second._meta.model  # type() would give the class of a lazy request.user
        sides = {self.is_replicated(one), self.is_replicated(other)}
        if len(sides) == 1:
            return True if True in sides else None
        # The constraints of an old migration are not created across the databases.
        return any(may_cross(key) or _is_historical(key.model) for key in keys_between(one, other))

    def allow_migrate(self, db: str, app_label: str, model_name: str | None = None, **hints: Any) -> bool | None:
        """Route an operation without a model (RunPython, RunSQL) like its app's models.

        If an app has both replicated and local models, give the operation `hints={"model_name": …}` or
        `hints={"replicated": True}`. An operation on a model that you have since deleted runs where its table is.
        """
        if model_name and alias_with_rows(f"{app_label}.{model_name.lower()}"):
            return False
        wanted = self._belongs(app_label, model_name or hints.get("model_name"), hints.get("replicated"))
        if wanted is None:
            return None
        in_alias = db == current_settings().database
        if wanted and not in_alias and model_name is None and "replicated" not in hints:
            self._refuse_skipped_copy(db, app_label)
        return in_alias if wanted else (False if in_alias else None)

    def _route(self, model: type[models.Model], hints: dict[str, Any], ask_routers: Callable[..., str]) -> str | None:
        if alias := alias_with_rows(f"{model._meta.app_label}.{model._meta.model_name}"):
            return alias
        refuse_unmoved(model, self.is_replicated)
        if self.is_replicated(model):
            return current_settings().database
        instance = hints.pop("instance", None)
        if instance is not None and self.is_replicated(instance._meta.model):
            # If no router answered, Django would look for `address.owner` in the database of the address.
            return ask_routers(model, **hints)
        return None

    def _was_replicated(self, model: type[models.Model]) -> bool:
        """Return whether a migration's historical model is in the replicated database.

        Such a model has lost its abstract base classes, so it goes where its table was created.
        """
        belongs = self._belongs(model._meta.app_label, model._meta.model_name, None)
        if belongs is not None:
            return belongs
        running = data_migrations.running.get()  # both databases have the table
        return running is not None and running.alias == current_settings().database

    def _refuse_skipped_copy(self, db: str, app_label: str) -> None:
        """Raise NotSupportedError if a RunPython operation would skip a database that still has tables of the app.

        An app looks wholly replicated once its last local model is deleted, but RunPython may need those rows.
        """
        running, former = data_migrations.running.get(), former_models.running.get()
        if running is None or former is None or running.alias != db:
            return
        if app_label in self.app_labels or is_installed(apps.get_app_config(app_label).path):
            return
        if labels := former.with_tables(app_label):
            raise NotSupportedError(
                f"A RunPython operation of {running.migration} would not run for {db!r}, which still has "
                f"{', '.join(labels)}. Give it hints={{'replicated': True}} if it uses only replicated models, or "
                "False if only local ones."
            )

    def _belongs(self, app_label: str, model_name: str | None, stated: bool | None) -> bool | None:
        """Return whether the operation belongs in the replicated database, or None if it can run anywhere."""
        if stated is not None:
            return stated
        if app_label in self.app_labels or app_label not in apps.app_configs:
            return app_label in self.app_labels
        app = apps.get_app_config(app_label)
        if model_name and (current := _current_model(app, model_name)):
            return self.is_replicated(current)
        known = list(app.get_models())
        witnesses = [model for model in known if not model._meta.proxy] or known
        if model_name and (former := former_models.running.get()):
            label = f"{app_label}.{model_name.lower()}"
            had_table = former.had_table(label)
            if had_table is not None:
                return had_table == (former.alias == current_settings().database)
            if former.alias == current_settings().database != DEFAULT_DB_ALIAS and former.has_rows_in_default(label):
                return False
            witnesses = former.closest_models(label, witnesses)
        if not witnesses and is_installed(app.path):  # you cannot add hints to a package's migrations
            return False
        sides = {self.is_replicated(model) for model in witnesses}
        return sides.pop() if len(sides) == 1 else None


def _current_model(app: AppConfig, name: str) -> type[models.Model] | None:
    """Return the app's model of this name, or None if app.get_models() would not include it.

    This avoids listing the models, because `migrate` and `flush` ask about each one.
    """
    model = app.models.get(name.lower())
    return None if model is None or model._meta.auto_created or model._meta.swapped else model


def _is_historical(model: type[models.Model]) -> bool:
    return isinstance(getattr(model._meta, "apps", None), StateApps)
