"""Decides which of the application's values a member of the staff may see on the cluster's pages (rule: secrets)."""

from __future__ import annotations

from functools import cache
from typing import Any

from django.apps import apps
from django.contrib.admin.sites import all_sites
from django.contrib.auth import get_permission_codename
from django.db.models import Model
from django.http import HttpRequest

from raftlog.admin.pages import may
from raftlog.apply.metadata.tables import IdempotencyKey, ScheduledCall
from raftlog.operations.divergence.table_reader import COMPUTED
from raftlog.operations.inspection.entries import Visibility


def visibility_for(request: HttpRequest) -> Visibility:
    """A statement, or a table without a model, may hold the values of any model, so only superusers see those."""
    is_superuser = bool(request.user.is_active and getattr(request.user, "is_superuser", False))

    @cache
    def rows_of(table: str) -> bool:
        models = [
            model
            for model in apps.get_models(include_auto_created=True)
            if model._meta.db_table == table.removesuffix(COMPUTED) and not model._meta.proxy
        ]
        return all(may_view(request, model) for model in models) if models else is_superuser

    return Visibility(arguments=may(request, "read_arguments"), statements=is_superuser, rows_of=rows_of)


def may_view(request: HttpRequest, model: type[Model]) -> bool:
    """Return whether the user has the model's view or change permission, and no ModelAdmin of the model objects."""
    if model in (IdempotencyKey, ScheduledCall):  # their rows are arguments and results
        return may(request, "read_arguments")
    owner: Any = model._meta.auto_created
    if owner:  # the table of a ManyToManyField
        return may_view(request, owner)
    user: Any = request.user
    codenames = [get_permission_codename(action, model._meta) for action in ("view", "change")]
    if not any(user.has_perm(f"{model._meta.app_label}.{codename}") for codename in codenames):
        return False
    admins = [site.get_model_admin(model) for site in all_sites if site.is_registered(model)]
    return all(admin.has_view_or_change_permission(request) for admin in admins)
