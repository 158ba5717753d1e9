"""The "Cluster" page: a diagram of the members, their problems and the commands that fix them."""

from typing import Any

from django.http import HttpRequest, HttpResponseBase

from raftlog.admin.attention import link_for
from raftlog.admin.diagram import picture
from raftlog.admin.pages import render, report_of_cluster, rights_of
from raftlog.operations.status.conditions import HAS_LEADER
from raftlog.operations.status.notices import held_back_feature_version, long_held_lock, withheld_leases
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sentences import (
    outdated_members_sentence,
    paused_schedules_sentence,
    primary_sentence,
    sentence,
    temporary_learners_sentence,
)


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    context["rights"] = rights_of(request)
    return render(request, "cluster", context | fragment_context(report_of_cluster()))


def fragment_context(report: ClusterReport) -> dict[str, Any]:
    """Return the context for the part of the page that updates live."""
    return {
        "report": report,
        "sentence": sentence(report),
        "primary": primary_sentence(report),
        "write_lock": long_held_lock(report),
        "temporary_learners": temporary_learners_sentence(report),
        "leases": withheld_leases(report),
        "feature_version": held_back_feature_version(report),
        "outdated_members": outdated_members_sentence(report),
        "paused_schedules": paused_schedules_sentence(report),
        "attention": [(condition, link_for(condition, report)) for condition in report.conditions],
        "picture": picture(report),
        **colours(report),
    }


def colours(report: ClusterReport) -> dict[str, bool]:
    # A voter that is not up may still acknowledge entries, but some host has to serve the request.
    can_write = report.can_write and report.voters_up > 0
    return {"is_well": report.exit_code == HAS_LEADER and report.voters_up == report.voters, "can_write": can_write}
