"""The times that entries spend in a stage."""

from raftlog.raft.server.measures import StageTimer


def test_each_entry_of_a_batch_counts_once_the_whole_batch_has_passed():
    timer = StageTimer()
    timer.reached(10, 13, now=1.0)
    timer.passed(12, now=2.0)
    assert sum(timer.histogram.counts) == 0
    timer.passed(13, now=3.0)
    assert (sum(timer.histogram.counts), timer.histogram.total) == (3, 6.0)


def test_forgotten_entries_do_not_count():
    timer = StageTimer()
    timer.reached(10, 13, now=1.0)
    timer.forget()
    timer.passed(13, now=3.0)
    assert sum(timer.histogram.counts) == 0
