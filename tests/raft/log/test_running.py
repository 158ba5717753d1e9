"""A host's processes can tell a node that has died from one that runs or was stopped (rule: dead nodes)."""

from contextlib import suppress

from raftlog.raft.log.running import has_node_died, marked_as_running


def test_a_node_that_runs_or_was_stopped_has_not_died(tmp_path):
    with marked_as_running(tmp_path):
        assert not has_node_died(tmp_path)
    assert not has_node_died(tmp_path)


def test_a_node_that_has_crashed_counts_as_dead_until_it_runs_again(tmp_path):
    with suppress(MemoryError), marked_as_running(tmp_path):
        raise MemoryError
    assert has_node_died(tmp_path)
    with marked_as_running(tmp_path):
        assert not has_node_died(tmp_path)
