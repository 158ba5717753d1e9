"""A node remembers when it applied its newest entries, and the page of an entry shows that time."""

from raftlog.admin.log_entry import application_of
from raftlog.node.history import EventHistory


def times_on_page(monkeypatch, first, last):
    """Index -> the second at which it was applied. Batches end with entries 10, 20 and 30, at seconds 1, 2 and 3."""
    history = EventHistory("a")
    for second in (1, 2, 3):
        with monkeypatch.context() as patch:
            patch.setattr("raftlog.utils.clock.wall_microseconds", lambda second=second: second * 1_000_000)
            history.note_applied(10 * second, [])
    monkeypatch.setattr("raftlog.admin.log_entry.send", lambda _, request, timeout: history.applied_between(request))
    times = {index: application_of(None, {"index": index})[0] for index in range(first, last + 1)}
    return {index: time.timestamp() for index, time in times.items() if time}


def test_a_page_that_begins_within_a_batch_has_the_time_of_each_entry(monkeypatch):
    assert times_on_page(monkeypatch, 18, 21) == {18: 2, 19: 2, 20: 2, 21: 3}


def test_an_entry_that_is_not_applied_has_no_time(monkeypatch):
    assert times_on_page(monkeypatch, 30, 32) == {30: 3}


def test_an_entry_that_may_belong_to_a_forgotten_batch_has_no_time(monkeypatch):
    monkeypatch.setattr("raftlog.node.history.KEPT_ENTRIES", 2)
    assert times_on_page(monkeypatch, 9, 21) == {20: 2, 21: 3}
