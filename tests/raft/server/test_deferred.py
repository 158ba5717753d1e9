"""The calls that a thread makes after it has left the monitor."""

from functools import partial

import pytest

from raftlog.raft.server.deferred import at_the_end, run


def test_calls_are_made_in_order_and_flushes_come_last():
    seen = []
    run([(at_the_end, partial(seen.append, "flush")), (seen.append, 1), (seen.append, 2)])
    assert seen == [1, 2, "flush"]


def test_a_call_that_raises_loses_no_flush():
    seen = []
    with pytest.raises(ZeroDivisionError):
        run([(at_the_end, partial(seen.append, "inside")), (divmod, 1, 0)])
    at_the_end(partial(seen.append, "outside"))
    assert seen == ["inside", "outside"]
