"""The workload `learners` notices a write that is lost or applied twice."""

from tests.torture.learners import ledger_problems


def test_each_acknowledged_write_must_be_applied_once():
    assert ledger_problems(["x1-0"], ["x1-0", "x1-1"]) == []
    lost, doubled = ledger_problems(["x1-0"], ["x1-1", "x1-1"])
    assert lost.endswith("acknowledged, but not applied: x1-0")
    assert doubled.endswith("applied more than once: x1-1")
