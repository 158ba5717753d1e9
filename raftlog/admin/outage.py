"""Tells the staff why a page of the admin cannot be served, without the usual wait for a leader."""

from contextlib import suppress
from typing import Any, Final

from django.conf import settings
from django.contrib.admin import AdminSite
from django.db import DatabaseError
from django.http import HttpRequest
from django.template.loader import render_to_string
from django.urls import NoReverseMatch, reverse

from raftlog.admin.pages import may, report_of_cluster
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status
from raftlog.operations.membership.majority import has_majority
from raftlog.operations.status.cells import has_diverged
from raftlog.utils import hints
from raftlog.utils.staleness import local_reads

TIMEOUT: Final = 0.5  # seconds for the answer of this host's node


def lacks_majority(request: HttpRequest) -> bool:
    """Return whether this host's node is connected neither to a leader nor to a majority. Asks once for a request."""
    if "raftlog_lacks_majority" not in vars(request):
        vars(request)["raftlog_lacks_majority"] = _node_lacks_majority()
    return bool(vars(request)["raftlog_lacks_majority"])


def _node_lacks_majority() -> bool:
    try:
        status = fetch_status(current_settings(), timeout=TIMEOUT)
    except RaftlogError, OSError:
        return False
    voters = [node_id for node_id, member in status.members.items() if member.voter]
    connected = [node_id for node_id, member in status.members.items() if member.connected]
    # For an election timeout, a node still names a leader that has died, or itself although its majority has.
    follows_leader = status.leader_id != status.node_id and status.leader_id in connected
    return not follows_leader and not has_majority(voters, [status.node_id, *connected])


def explain(request: HttpRequest, title: str, detail: str) -> str | None:
    """Return the page for the site's staff, or with DEBUG for anybody. Others learn nothing about the hosts."""
    site = _site_of(request.resolver_match.func) if request.resolver_match else None
    # The project's templates and context processors may need the database, which leaves the plain page.
    with suppress(DatabaseError), local_reads():
        if site is not None and hasattr(request, "user") and (settings.DEBUG or site.has_permission(request)):
            request.current_app = site.name
            context = site.each_context(request) | {"title": title, "detail": detail} | _cause(request, site)
            return render_to_string("admin/raftlog/outage.html", context, request)
    return None


def _site_of(view: Any) -> AdminSite | None:
    """Return the admin site that a view belongs to, or None.

    The URL's namespace would not do, because a project's own site usually has the name of the default one.
    """
    owner = getattr(view, "model_admin", view)
    site = getattr(owner, "admin_site", None) or getattr(view, "__self__", None)  # the login page is a plain method
    return site if isinstance(site, AdminSite) else None


def _cause(request: HttpRequest, site: AdminSite) -> dict[str, Any]:
    report, cluster_url = report_of_cluster(), ""
    if may(request, "view_cluster"):
        with suppress(NoReverseMatch):  # the site may lack raftlog's pages
            cluster_url = reverse("admin:raftlog_cluster_changelist", current_app=site.name)
    own_rows = [row for row in report.members if row.node_id == report.here]
    faults = [each for each in report.conditions if each.node_id == report.here and not each.is_up]
    return {
        "has_diverged": any(has_diverged(row, report) for row in own_rows),
        "has_fault": bool(faults),
        "faults": faults if may(request, "view_cluster") else [],  # they may name a table or quote an error
        "is_reading": request.method in ("GET", "HEAD"),
        "has_node": any(row.reachable for row in own_rows),
        "lacks_majority": 2 * report.voters_answering <= report.voters and not report.witness_id,
        "cluster_url": cluster_url,
        "command": hints.for_playground("manage.py raft dashboard-url"),
    }
