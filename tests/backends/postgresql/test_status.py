"""`raft status`, the admin and the metrics name the primary and its trouble (rule: primary health)."""

import pytest
from django.template import Context, Engine

from raftlog.admin.cluster import fragment_context
from tests.operations.status.reports import report_of, settings, status

PRIMARY = {"node_id": "b", "epoch": 7, "address": "host=db-b"}
PART = {"parts": {"postgresql": {}}}
NO_SPACE = "No space left on device"


def report_with(failing, *, server="b", down="", **changes):
    """Node b is the leader and the primary, and the nodes in `failing` cannot commit on `server`."""
    answers = {name: status(name, primary=PRIMARY) | PART | changes.get(name, {}) for name in "abc" if name not in down}
    answers["b"]["role"] = "leader"
    for name in failing:
        answers[name]["commit_failure"] = {"server": server, "cause": "disk_full", "text": NO_SPACE}
    return report_of(settings(), **answers)


def texts(report):
    return [f"{each.node_id} {each.text}" for each in report.conditions]


@pytest.mark.parametrize("failing", ["ac", "abc"])
def test_a_primary_on_which_no_majority_can_commit_is_named(failing):
    report = report_with(failing)
    assert texts(report) == [f"b is the primary, but {' and '.join(failing)} cannot commit on its server: {NO_SPACE}"]
    assert report.health == "3 of 3 up, but no majority can commit on the primary, b."
    assert (report.exit_code, report.can_write) == (1, False)


def test_a_host_that_is_down_cannot_commit_either():
    report = report_with("a", down="c")
    assert [each.name for each in report.conditions] == ["unreachable", "primary_fails"]
    assert report.exit_code == 1


def test_a_single_host_that_cannot_commit_is_not_up():
    report = report_with("c")
    assert texts(report) == [f"c cannot commit on the primary, b: {NO_SPACE}"]
    assert (report.exit_code, report.voters_up) == (0, 2)


def test_a_failure_on_an_earlier_primary_is_ignored():
    report = report_with("ac", server="a")
    assert (texts(report), report.exit_code) == ([], 0)


def test_a_host_that_has_handed_over_says_why():
    part = {"server_failure": "b and c cannot commit on its database server: refused"}
    report = report_with("", a={"parts": {"postgresql": part}})
    assert texts(report) == ["a may not be the primary, because b and c cannot commit on its database server: refused"]
    assert (report.exit_code, report.voters_up) == (0, 3)


def test_the_cluster_page_names_the_primary_and_its_trouble():
    libraries = {
        "i18n": "django.templatetags.i18n",
        "l10n": "django.templatetags.l10n",
        "raftlog_cluster": "raftlog.templatetags.raftlog_cluster",
    }
    template = Engine(app_dirs=True, libraries=libraries).get_template("admin/raftlog/cluster/_cluster.html")
    page = template.render(Context(fragment_context(report_with("ac"))))
    assert "b is the primary since entry 7" in page
    assert f"is the primary, but a and c cannot commit on its server: {NO_SPACE}" in page
    assert "rl-health rl-ill" in page
