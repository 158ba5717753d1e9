"""The workload `reads` finds stale reads in invented histories."""

from tests.checkers.history import History, Operation
from tests.torture.reads import judge
from tests.torture.reads_client import STALENESS


def operation(action, value, invoked_at, returned_at):
    argument, output = (value, None) if action == "write" else (None, value)
    return Operation("a0", action, argument, "r0", invoked_at, returned_at, output)


def test_a_bounded_read_may_show_what_was_overwritten_within_the_bound_only():
    writes = [
        operation("write", 1, invoked_at=1.0, returned_at=1.1),
        operation("write", 2, invoked_at=2.0, returned_at=2.1),
    ]
    within, beyond = 2.1 + STALENESS - 0.01, 2.1 + STALENESS + 0.01
    assert judge([*writes, operation("bounded_read", 1, invoked_at=within, returned_at=within)])[1] == []
    assert judge([*writes, operation("bounded_read", 2, invoked_at=beyond, returned_at=beyond)])[1] == []
    (problem,) = judge([*writes, operation("bounded_read", 1, invoked_at=beyond, returned_at=beyond)])[1]
    assert "had overwritten" in problem
    # Of two writes at the same time, either may be the last.
    both = [
        operation("write", 1, invoked_at=1.0, returned_at=2.0),
        operation("write", 2, invoked_at=1.5, returned_at=1.6),
    ]
    assert judge([*both, operation("bounded_read", 1, invoked_at=9.0, returned_at=9.1)])[1] == []


def test_what_clients_saw_is_judged_register_by_register():
    history = History(
        [operation("write", 1, invoked_at=1.0, returned_at=1.1), operation("read", 0, invoked_at=1.2, returned_at=1.3)]
    )
    assert "not linearizable" in judge(list(history))[1][0]
    history = History(
        [operation("write", 1, invoked_at=1.0, returned_at=1.1), operation("read", 1, invoked_at=1.2, returned_at=1.3)]
    )
    assert judge(list(history)) == (
        {"writes": 1, "writes without an answer": 0, "linearizable reads on a": 1, "bounded reads": 0},
        [],
    )
