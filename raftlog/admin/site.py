"""The cluster's ModelAdmin, which serves the pages. Each view runs in the thread of its request."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any

from django.db import connections, transaction
from django.http import HttpRequest, HttpResponseBase
from django.template.response import SimpleTemplateResponse
from django.urls import URLPattern, get_script_prefix, path

from raftlog.admin.base import ReadOnlyAdmin
from raftlog.admin.idle_sessions import without_extending_session
from raftlog.admin.tabs import PAGES, Page, module_of
from raftlog.utils.staleness import local_reads

# Every process imports the admin, but few show these pages.
lazy from raftlog.admin.live import issue_ticket, poll
lazy from raftlog.admin.pages import may, refuse_unless
lazy from raftlog.client.reads import catch_up_if_possible
lazy from raftlog.node.live import LIVE_PATH


def despite_outage(view: Callable[..., HttpResponseBase]) -> Callable[..., HttpResponseBase]:
    """Let a view find the Django session and the permissions without a leader, when these pages are needed most."""

    @wraps(view)
    def wrapper(request: HttpRequest, **parameters: Any) -> HttpResponseBase:
        catch_up_if_possible()
        with local_reads():
            response = view(request, **parameters)
            return response.render() if isinstance(response, SimpleTemplateResponse) else response

    return wrapper


class ClusterAdmin(ReadOnlyAdmin):
    """Shows the cluster's pages instead of a change list."""

    def get_urls(self) -> list[URLPattern]:
        patterns = []
        for page in PAGES:
            route = "" if page is PAGES[0] else f"{page.name}/"
            patterns.append(path(route, self._view(page), name=f"raftlog_cluster_{page.name}"))
            if page.name == "log":
                entry_view = self._view(page, module="log_entry")
                patterns.append(path("log/<int:index>/", entry_view, name="raftlog_cluster_log_entry"))
        # The name under which the admin's index links to a model.
        return [*patterns, path("", patterns[0].callback, name="raftlog_cluster_changelist")]

    def _view(self, page: Page, module: str = "") -> Callable[..., HttpResponseBase]:
        view = despite_outage(self.admin_site.admin_view(partial(self.show, page, module=module)))
        view = without_extending_session(view)
        # With ATOMIC_REQUESTS, the history row would commit after the change, or be rolled back on failure.
        for alias in connections:
            view = transaction.non_atomic_requests(using=alias)(view)
        return view

    def show(self, page: Page, request: HttpRequest, module: str = "", **parameters: Any) -> HttpResponseBase:
        """Show a page, or the `module` of a page that has its tab and its permission."""
        refuse_unless(request, "view_cluster")
        if page.permission:
            refuse_unless(request, page.permission)
        if page.live and request.method == "GET" and "since" in request.GET:
            return poll(request, page.name)
        if page.live and request.method == "GET" and "ticket" in request.GET:
            return issue_ticket(request, page.name)
        request.current_app = self.admin_site.name
        tabs = [tab for tab in PAGES if not tab.permission or may(request, tab.permission)]
        context = self.admin_site.each_context(request) | {
            "title": page.title,
            "page": page,
            "tabs": [(tab, f"admin:raftlog_cluster_{tab.name}") for tab in tabs],
            "live_path": get_script_prefix().rstrip("/") + LIVE_PATH if page.live else "",
        }
        response: HttpResponseBase = module_of(module or page.name).view(request, context, **parameters)
        return response
