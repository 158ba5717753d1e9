"""A node that answers the status on a new connection is not up while a connection that it needs is silent."""

import pytest

from tests.operations.status.reports import report_of, settings, status


def report_with(silent_links, *, leader):
    """`silent_links` has words such as "ab", for the connection from a to b."""
    answers = {
        node_id: status(node_id, role="leader" if node_id == leader else "follower", leader_id=leader)
        for node_id in "abc"
    }
    for source, target in silent_links.split():
        answers[source]["members"][target]["is_silent"] = True
    return report_of(settings(), **answers)


@pytest.mark.parametrize(
    ("silent_links", "leader", "down"),
    [
        ("ab", "b", "a"),
        ("ba", "b", "a"),
        ("ab cb", "b", "ac"),
        ("ac ca", "b", ""),
        ("ac bc", "", "c"),
        ("ab ac ba bc ca cb", "", "abc"),
    ],
)
def test_the_nodes_that_need_a_silent_connection_are_not_up(silent_links, leader, down):
    report = report_with(silent_links, leader=leader)
    assert [each.node_id for each in report.conditions if each.name == "silent_connection"] == list(down)
    assert report.health.startswith(f"{3 - len(down)} of 3 up")
    assert not any(each.steps for each in report.conditions)


@pytest.mark.parametrize(("silent_links", "can_write"), [("ba", True), ("ba bc", False)])
def test_writes_need_a_majority_whose_connections_work(silent_links, can_write):
    report = report_with(silent_links, leader="b")
    assert report.can_write is can_write
    assert "writes still succeed" not in report.health


def test_a_node_that_hangs_is_not_blamed_on_the_others():
    leader = status("b", role="leader")
    leader["members"]["c"]["is_silent"] = True
    report = report_of(settings(), a=status("a"), b=leader, c=TimeoutError("timed out"))
    assert [(each.node_id, each.name) for each in report.conditions] == [("c", "no_route")]
