"""Which host is named when definitions differ. Rule: same definitions."""

import pytest

from raftlog.operations.divergence import definitions
from raftlog.operations.divergence.definitions import DIFFERENT, EXTRA, MISSING, Definitions, compare_definitions

USUAL = Definitions(7, 15, {"table t": b"1", "index i": b"2"})


@pytest.fixture(autouse=True)
def without_delay(monkeypatch):
    monkeypatch.setattr(definitions, "CONFIRM_DELAY", 0)


def compare(**answers):
    """Each node gives the answers in its list in turn, and then repeats the last one."""

    def fetch(node_id, request):
        answer = answers[node_id].pop(0) if len(answers[node_id]) > 1 else answers[node_id][0]
        if isinstance(answer, Exception):
            raise answer
        return None if answer.summary == request.unless else answer

    return compare_definitions(fetch, list(answers))


@pytest.mark.parametrize("node_id", "abc")
def test_the_host_that_differs_from_the_others_is_named(node_id):
    changed = Definitions(7, 15, {"table t": b"9", "view v": b"3"})
    report = compare(**{"a": [USUAL], "b": [USUAL], "c": [USUAL]} | {node_id: [changed]})
    assert report.differences == [
        (node_id, "view v", EXTRA),
        (node_id, "index i", MISSING),
        (node_id, "table t", DIFFERENT),
    ]
    assert report.sentences()[node_id].startswith(f"the definitions on {node_id} differ from the other hosts': view v")


def test_a_host_that_is_behind_or_silent_is_not_compared():
    assert compare(a=[USUAL], b=[Definitions(6, 15, {})], c=[OSError()]) == (["a"], [])


def test_a_difference_that_lasts_only_a_moment_is_not_reported():
    assert compare(a=[USUAL], b=[USUAL], c=[Definitions(7, 15, {}), USUAL]) == (["a", "b", "c"], [])


def test_only_the_names_are_compared_with_another_major_version():
    report = compare(a=[USUAL], b=[USUAL], c=[Definitions(7, 18, {"table t": b"9"})])
    assert report.differences == [("c", "index i", MISSING)]
