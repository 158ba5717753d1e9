"""Mixins for a project's own ModelAdmin classes."""

from typing import Any
from urllib.parse import urlencode

from django.db import router
from django.db.models import Model
from django.http import HttpRequest
from django.template.response import TemplateResponse
from django.urls import reverse

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin.pages import may
lazy from raftlog.admin.row_access import RowAccess
lazy from raftlog.conf import current_settings
lazy from raftlog.models import Cluster
lazy from raftlog.operations.inspection.secrets import has_secret_name

__all__ = ["LogLinkMixin"]


class LogLinkMixin:
    """A `ModelAdmin` mixin that links an object's page to its entries in the Log.

    List it before `ModelAdmin`. The link is added to the `object-tools-items` block of the page's own template. It
    appears if the model is replicated, the admin site has the Log, and the user may see the object there.
    """

    admin_site: Any

    def render_change_form(
        self,
        request: HttpRequest,
        context: dict[str, Any],
        add: bool = False,
        change: bool = False,
        form_url: str = "",
        obj: Any = None,
    ) -> Any:
        response = super().render_change_form(  # type: ignore[misc]
            request, context, add=add, change=change, form_url=form_url, obj=obj
        )
        if change and isinstance(response, TemplateResponse) and _may_see_entries(request, self.admin_site, obj):
            log_url = reverse("admin:raftlog_cluster_log", current_app=self.admin_site.name)
            query = urlencode({"model": obj._meta.label_lower, "object": obj.pk})
            response.context_data = {
                **(response.context_data or {}),
                "raftlog_change_form": response.resolve_template(response.template_name),
                "raftlog_log_url": f"{log_url}?{query}",
            }
            response.template_name = "admin/raftlog/log_link.html"
        return response


def _may_see_entries(request: HttpRequest, site: Any, obj: Model) -> bool:
    meta = obj._meta
    return bool(
        site.is_registered(Cluster)
        and site.get_model_admin(Cluster).has_view_permission(request)
        and may(request, "view_log")
        and router.db_for_write(type(obj), instance=obj) == current_settings().database
        and RowAccess(request).shows(type(obj), obj.pk)
        and not has_secret_name(meta.db_table, meta.pk.column or "")  # the Log hides such a key, and finds nothing
    )
