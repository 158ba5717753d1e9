"""The times that entries spend in a stage."""

from raftlog.runtime.measures import Versions


def test_each_entry_of_a_batch_counts_once_the_whole_batch_has_passed():
    marks = Versions()
    marks.reached(10, 13, now=1.0)
    marks.passed(12, now=2.0)
    assert sum(marks.histogram.counts) == 0
    marks.passed(13, now=3.0)
    assert (sum(marks.histogram.counts), marks.histogram.total) == (3, 6.0)


def test_forgotten_entries_do_not_count():
    marks = Versions()
    marks.reached(10, 13, now=1.0)
    marks.forget()
    marks.passed(13, now=3.0)
    assert sum(marks.histogram.counts) == 0
