"""The filters of the cluster's pages show numbers for people, and a dash where nothing is known."""

import msgspec
import pytest
from django.template import Context

from raftlog.admin.links import templates
from raftlog.operations.status.conditions import describe_condition
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.raft.server.snapshot_status import SnapshotStatus


def render(text, **values):
    template = templates().from_string("{% load raftlog_cluster %}" + text)
    return template.render(Context(values))


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("number_or_dash", 1234567, "1,234,567"),
        ("number_or_dash", 0, "0"),
        ("number_or_dash", None, "–"),
        ("size_or_dash", 2048, "2.0 kB"),
        ("size_or_dash", None, "–"),
        ("cell", 1234, "1,234"),
        ("cell", True, "True"),
        ("milliseconds", 0.0123, "12.3 ms"),
        ("milliseconds|number_or_dash", None, "–"),
    ],
)
def test_a_value_is_shown_for_people(name, value, shown):
    assert render(f"{{{{ value|{name} }}}}", value=value) == shown


@pytest.mark.parametrize(("faults", "shown"), [([], "pre-candidate"), (["disk_full"], "pre-candidate, not up")])
def test_a_member_has_its_role_and_its_state(faults, shown):
    row = MemberReport(node_id="a", reachable=True, role="pre_candidate")
    report = ClusterReport(conditions=[describe_condition(name, "a") for name in faults])
    assert render("{{ row|member_state:report }}", row=row, report=report) == shown


def test_a_size_that_the_template_does_not_find_is_a_dash():
    assert render("{{ row.disk.free|size_or_dash }}", row={}) == "–"


@pytest.mark.parametrize(
    ("snapshots", "shown"),
    [
        ({"pulling": {"from": "b", "percent": 40.0}}, "</progress> pulling a snapshot b 40 %"),
        ({"serving": {"making": {"bytes": 1}}}, '"Snapshot">making a snapshot</td>'),
        ({}, '"Snapshot">–</td>'),
    ],
)
def test_the_page_shows_the_snapshot_that_a_member_pulls_or_makes(snapshots, shown):
    row = MemberReport(node_id="a", snapshots=msgspec.convert(snapshots, SnapshotStatus | None))
    page = templates().get_template("admin/raftlog/cluster/_cluster.html")
    assert shown in page.render(Context({"report": ClusterReport(members=[row])}))
