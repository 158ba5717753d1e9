"""Each host names `raft recover` and the survivor, and advises nothing that needs a majority."""

import msgspec
import pytest

from raftlog.operations.status.conditions import STOP
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.summary import NOT_ASKED, StatusAnswer, summarize
from tests.operations.status.reports import CONFIGURATION, settings, status


def node(node_id, voters, **changes):
    members = {each: {"address": f"ws://{each}:1", "voter": True, "incarnation": f"old-{each}"} for each in voters}
    fields = {
        "members": members,
        "configuration": CONFIGURATION | {"voters": list(voters)},
        "incarnation": f"old-{node_id}",
        "address": f"ws://{node_id}:1",
        "leader_id": "",
    }
    return msgspec.convert(status(node_id, **(fields | changes)), NodeStatus)


def emptied(node_id, voters, **changes):
    found = node(node_id, voters, **({"cluster_id": "", "incarnation": "new", "current_term": 9} | changes))
    for member in found.members.values():
        member.incarnation = ""
    return found


def report_on(known, *running):
    answers = dict.fromkeys(known.members, NOT_ASKED) | {each.node_id: StatusAnswer(each, None) for each in running}
    return summarize(answers, known.node_id, known, settings())


def steps(report):
    return [
        f"{step['on']}$ {step['run'].removeprefix('python manage.py raft ')}"
        for condition in report.conditions
        for step in condition.steps
    ]


RECOVER = [f"c$ {STOP}", "c$ recover --execute", "c$ run"]
SURVIVOR = node("c", "abc")
OWN_CLUSTER = {"cluster_id": "new", "first_index": 1}
CASES = {
    "two emptied": ([emptied("a", "abc"), emptied("b", "abc"), SURVIVOR], "majority_lost", RECOVER),
    "two that wait to be added": ([emptied("a", ""), emptied("b", ""), SURVIVOR], "majority_lost", RECOVER),
    "two with their own cluster": (
        [emptied("a", "ab", role="leader", **OWN_CLUSTER), emptied("b", "ab", **OWN_CLUSTER), SURVIVOR],
        "majority_lost",
        RECOVER,
    ),
    "one emptied and one down": ([emptied("a", "abc"), SURVIVOR], "no_majority", ["b$ run", *RECOVER]),
    "one of two emptied": ([emptied("a", "ac"), node("c", "ac")], "majority_lost", RECOVER),
    "three of five emptied": (
        [*(emptied(each, "abcde") for each in "abe"), node("d", "abcde"), node("c", "abcde", last_index=9)],
        "majority_lost",
        [
            f"c$ {STOP}",
            f"d$ {STOP}",
            "d$ recover --report > d.json  # copy it to c",
            "c$ recover --survivor d.json --execute",
            "c$ run",
        ],
    ),
}


@pytest.mark.parametrize(("running", "name", "expected"), CASES.values(), ids=CASES)
def test_each_host_says_where_to_recover(running, name, expected):
    for here in running:
        report = report_on(here, *running)
        (condition,) = [each for each in report.conditions if not each.node_id]
        assert (condition.name, steps(report)) == (name, expected)
        assert "`raft recover` on c" in condition.text
        assert not report.can_write
        assert "no majority" in report.health


def test_a_survivor_whose_node_is_stopped_knows_from_its_directory():
    report = report_on(SURVIVOR, emptied("a", "abc"), emptied("b", "abc"))
    assert steps(report)[-2:] == RECOVER[1:]


def test_one_emptied_voter_is_replaced_even_during_an_election():
    report = report_on(SURVIVOR, emptied("a", "abc"), node("b", "abc"), SURVIVOR)
    assert [each.name for each in report.conditions] == ["emptied", "election"]


@pytest.mark.parametrize("origin", [{"incarnation": "old-a"}, {"first_index": 2}], ids=["recovered", "adopted"])
def test_a_host_that_returns_to_a_successor_of_its_cluster_rejoins(origin):
    leader = emptied("a", "ab", role="leader", **(OWN_CLUSTER | origin))
    report = report_on(SURVIVOR, leader, emptied("b", "ab", **OWN_CLUSTER), SURVIVOR)
    assert [(each.name, each.node_id) for each in report.conditions if each.steps] == [("other_cluster", "c")]


def test_a_removed_node_that_runs_again_does_not_blame_the_network():
    report = report_on(SURVIVOR, node("a", "ab", role="leader"), node("b", "ab"), SURVIVOR)
    assert [each.name for each in report.conditions if each.steps] == ["no_longer_member"]
