"""Decides which kinds of values a member of the staff may see on the cluster's pages (rule: secrets)."""

from django.db.models import Model
from django.http import HttpRequest

from raftlog.admin.model_admins import admins_of, has_model_permission
from raftlog.admin.pages import may
from raftlog.admin.row_access import RowAccess
from raftlog.operations.inspection.entries import Visibility


def visibility_for(access: RowAccess) -> Visibility:
    """Return which kinds of values the user may see.

    A statement may hold the values of any model, so only superusers see it. visible_rows.py restricts the rows.
    """
    arguments = may(access.request, "read_arguments")
    return Visibility(arguments=arguments, statements=access.is_superuser, rows_of=lambda table: True)


def may_view(request: HttpRequest, model: type[Model]) -> bool:
    """Return whether the user has the model's view or change permission, and no ModelAdmin of the model objects."""
    if not has_model_permission(request, model):
        return False
    return all(admin.has_view_or_change_permission(request) for admin in admins_of(model))
