"""Helpers for the cluster's admin pages: permissions, paths and the cluster status report."""

from typing import Any, Final

from django.conf import settings as django_settings
from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest
from django.template.response import TemplateResponse

from raftlog.admin.tenants import is_for_tenant
from raftlog.conf import Settings, current_settings
from raftlog.operations.ask import fetch_status
from raftlog.operations.status.collect import collect
from raftlog.operations.status.report import ClusterReport
from raftlog.templatetags.raftlog_cluster import with_code
from raftlog.utils import hints
from raftlog.utils.english import marked_as_english

TIMEOUT: Final = 1.0  # seconds for each node's answer
# The permissions on which the content of a live page depends.
LIVE_PERMISSIONS: Final = (
    "view_cluster",
    "view_log",
    "view_schedule",
    "view_scheduledcall",
    "change_members",
    "transfer_leadership",
)


def may(request: HttpRequest, permission: str) -> bool:
    has_permission = getattr(request.user, "has_perm", lambda name: False)
    return not is_for_tenant(request) and bool(has_permission(f"raftlog.{permission}"))


def rights_of(request: HttpRequest) -> set[str]:
    """Return those of LIVE_PERMISSIONS that the user has."""
    return {name for name in LIVE_PERMISSIONS if may(request, name)}


def refuse_unless(request: HttpRequest, permission: str) -> None:
    if not may(request, permission):
        raise PermissionDenied(f"this requires the permission raftlog.{permission}: ask a superuser to grant it")


def node_not_responding(error: Exception) -> str:
    return hints.for_playground(f"This host's node is not responding ({error}). Is `manage.py raft run` running?")


def tell(request: HttpRequest, level: int, text: str) -> None:
    """Add a message to the next page. What it has in backticks is shown as code."""
    messages.add_message(request, level, marked_as_english(with_code(text)))


def path_of(scope: dict[str, Any]) -> str:
    """Return the path of an ASGI request without the site's prefix, which some proxies remove and others do not."""
    prefix = (django_settings.FORCE_SCRIPT_NAME or scope.get("root_path", "")).rstrip("/")
    return str(scope["path"]).removeprefix(prefix)


def render(request: HttpRequest, template: str, context: dict[str, Any], status: int = 200) -> TemplateResponse:
    return TemplateResponse(request, f"admin/raftlog/cluster/{template}.html", context, status=status)


def report_of_cluster(settings: Settings | None = None) -> ClusterReport:
    """Return the `raft status` report. Blocks while the nodes are queried."""
    settings = settings or current_settings()
    return collect(settings, lambda target: fetch_status(settings, target, timeout=TIMEOUT), TIMEOUT)
