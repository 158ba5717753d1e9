"""The "Cluster" page: a diagram of the members, their problems and the commands that fix them."""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest, HttpResponseBase
from msgspec.structs import replace

from raftlog.admin.attention import link_for
from raftlog.admin.diagram import picture
from raftlog.admin.pages import render, report_of_cluster, rights_of
from raftlog.operations.status.conditions import HAS_LEADER, JOB_FAILING
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.status import (
    feature_sentence,
    lease_sentence,
    outdated_members_sentence,
    paused_schedules_sentence,
    primary_sentence,
    sentence,
    temporary_learners_sentence,
    write_lock_sentence,
)

LONG_HELD: Final = 1.0  # seconds, from which the holder of the write lock is named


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
        "attention": [(condition, link_for(condition)) for condition in report.conditions],
        "picture": picture(report),
        **colours(report),
    }


def long_held_lock(report: ClusterReport) -> str:
    """Name the holder of the write lock and its waiters, or return "" unless it has held the lock for long."""
    holder = (report.write_lock or {}).get("holder")
    return write_lock_sentence(report) if holder and holder["seconds"] >= LONG_HELD else ""


def withheld_leases(report: ClusterReport) -> str:
    """Name the hosts that are too slow for a read lease, or return "" if there are none."""
    return lease_sentence(replace(report, members=[row for row in report.members if row.lease_withheld]))


def held_back_feature_version(report: ClusterReport) -> str:
    """Name the members that hold back the feature version, or return "" if all that respond support the same."""
    supported = {row.supported_feature_version for row in report.members if row.supported_feature_version}
    return feature_sentence(report) if len(supported) > 1 else ""


def colours(report: ClusterReport) -> dict[str, bool]:
    can_write = report.exit_code in (HAS_LEADER, JOB_FAILING)
    return {"is_well": report.exit_code == HAS_LEADER and report.voters_up == report.voters, "can_write": can_write}
