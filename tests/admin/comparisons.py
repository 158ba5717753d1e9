"""Makes the Consistency page show a comparison and a cluster that a test has made up."""

from raftlog.operations.divergence.comparison_requests import RowComparison
from raftlog.operations.status.report import ClusterReport, MemberReport


def members(names="abc", down="", **fields):
    rows = [
        MemberReport(node_id=name, kind="voter", logged_incarnation=f"directory-{name}", reachable=name not in down)
        for name in names
    ]
    return ClusterReport(members=rows, **fields)


def comparison_of(*differences):
    different = {each["node"] for each in differences}
    found = {
        "index": 9,
        "reference": "a",
        "identical": sorted(set("abc") - different),
        "majority": True,
        "nodes": {
            name: {"result": "differs" if name in different else "identical", "error": "", "standing": ""}
            for name in "abc"
        },
        "tables": {},
        "differences": list(differences),
        "incomplete": [],
        "exit_code": 1 if differences else 0,
    }
    return RowComparison(began_at=86_400.0, incarnations={name: f"directory-{name}" for name in "abc"}, found=found)


def show_comparison(monkeypatch, comparison, report=None):
    from raftlog.admin import consistency

    monkeypatch.setattr(consistency, "latest_comparison", lambda report: comparison)
    monkeypatch.setattr(consistency, "report_of_cluster", lambda: report or members())
    monkeypatch.setattr(consistency, "hashes", lambda report: {})
    monkeypatch.setattr(consistency, "runs_without_node", lambda settings: False)
