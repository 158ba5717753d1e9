"""The "Consistency" page: known divergences, the nodes' running hashes, and the latest comparison of all rows."""

import datetime
from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase, HttpResponseRedirect

from raftlog.admin.comparisons import latest_comparison, members_of, start_comparison
from raftlog.admin.pages import may, node_not_responding, refuse_unless, render, report_of_cluster, tell
from raftlog.admin.row_access import RowAccess
from raftlog.admin.visible_rows import visible_differences
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status
from raftlog.operations.divergence.cluster_digest import IDENTICAL, difference_lines, sentence
from raftlog.operations.divergence.comparison_requests import RowComparison
from raftlog.operations.status.extensions import declaration_of
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found
from raftlog.operations.status.without_node import runs_without_node
from raftlog.utils import clock


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    is_only_member = runs_without_node(current_settings())
    if request.method == "POST":
        refuse_unless(request, "run_digest")
        try:
            if not is_only_member:
                start_comparison(report_of_cluster())
        except RaftlogError as error:
            tell(request, messages.ERROR, str(error))
        return HttpResponseRedirect(request.path)
    if is_only_member:
        return render(request, "consistency", context | {"is_only_member": True})
    report = report_of_cluster()
    comparison = latest_comparison(report)
    context |= {
        "may_run": may(request, "run_digest"),
        "divergences": known_divergences(report),
        "hashes": hashes(report),
        "comparison": comparison,
    }
    if comparison is not None:
        context["began_at"] = datetime.datetime.fromtimestamp(comparison.began_at, datetime.UTC)
        if comparison.found:
            context |= result_context(request, comparison, report)
    response = render(request, "consistency", context)
    if comparison is not None and comparison.is_running:
        response["Refresh"] = "1; url=?refresh"  # with this parameter, it does not extend the session
    return response


def known_divergences(report: ClusterReport) -> list[Found]:
    return [condition for condition in report.conditions if declaration_of(condition.name, report).is_divergence]


def diverged_nodes(report: ClusterReport) -> set[str]:
    named = {condition.node_id for condition in report.conditions if condition.name == "diverged"}
    return named | {row.node_id for row in report.members if row.divergence}


def result_context(request: HttpRequest, comparison: RowComparison, report: ClusterReport) -> dict[str, Any]:
    """Describe a finished comparison. It says nothing about former members, and "identical" only without a doubt."""
    found, members = comparison.found, members_of(report)
    overtaken, diverged = overtaken_nodes(comparison, report), diverged_nodes(report)
    differences = [each for each in found["differences"] if each["node"] in members.keys() - overtaken]
    doubt = why_outdated(comparison, report)
    if differences:
        has_steps_above = all(each["node"] in diverged for each in differences)
        verdict, colour = sentence(found | {"differences": differences}, with_steps=not has_steps_above), "ill"
    elif doubt:
        verdict, colour = "Unknown.", "unknown"
    else:
        verdict, colour = sentence(found), "well" if found["exit_code"] == IDENTICAL else "warned"

    nodes = {}
    for node_id, node in found["nodes"].items():
        if node_id not in members:
            continue
        if node_id in overtaken or (doubt and node["result"].startswith("identical")):
            nodes[node_id] = node | {"result": "unknown", "standing": "", "error": ""}
        elif node_id in diverged and node["standing"]:  # "Needs attention" has the whole text
            nodes[node_id] = node | {"standing": "diverged"}
        else:
            nodes[node_id] = node

    access, lines = RowAccess(request), []
    for each in differences:
        rows = visible_differences(access, each["table"], each["rows"]) if may(request, "run_digest") else []
        lines += difference_lines(each | {"rows": rows}, found["reference"])
    return {"verdict": verdict, "colour": colour, "doubt": doubt, "nodes": nodes, "lines": lines}


def overtaken_nodes(comparison: RowComparison, report: ClusterReport) -> set[str]:
    """Return the nodes that differed and may have been repaired, which takes a restart, and report nothing now."""
    age = clock.wall_seconds() - comparison.began_at
    different = {each["node"] for each in comparison.found["differences"]}
    restarted = {node_id for node_id, row in members_of(report).items() if row.reachable and 0 < row.uptime < age}
    return (different & restarted) - diverged_nodes(report)


def why_outdated(comparison: RowComparison, report: ClusterReport) -> str:
    """Return why a finished comparison may not describe the cluster as it is now, or ""."""
    different = {each["node"] for each in comparison.found["differences"]}
    if diverged_nodes(report) - different or (known_divergences(report) and not different):
        return "The nodes report a difference that this comparison did not find."
    if overtaken := overtaken_nodes(comparison, report):
        nodes = ", ".join(sorted(overtaken))
        return f"This result is outdated: {nodes} restarted since, and no divergence is reported there. Compare again."
    if comparison.incarnations != {node_id: row.logged_incarnation for node_id, row in members_of(report).items()}:
        return "The members have changed since this comparison."
    # Only a node itself reports its divergence.
    silent = [name for name, row in members_of(report).items() if not row.reachable]
    if unconfirmed := sorted(set(silent) & set(comparison.found["identical"])):
        return f"No response from {', '.join(unconfirmed)}, whose data may have changed since."
    return ""


def hashes(report: ClusterReport) -> dict[str, Any]:
    """Return the page's data on running hashes.

    For each peer, this has the last entry at which it had the same running hash as this host's node.
    """
    try:
        status = fetch_status(current_settings())
    except (RaftlogError, OSError) as error:
        return {"problem": node_not_responding(error)}
    fingerprint = status.fingerprint
    if not fingerprint:
        return {"problem": "This node keeps no running hash. Set ENGINE to one of the backends in raftlog.backends."}
    return {
        "node_id": status.node_id,
        "applied": status.last_applied,
        # An edit by hand leaves the running hash as it is.
        "diverged": diverged_nodes(report),
        "in_sync": sorted((peer, index) for peer, index in fingerprint.in_sync.items() if peer in status.members),
    }
