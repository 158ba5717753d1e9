"""A node remembers when it applied its newest entries, and the page "Log" shows that time."""

from raftlog.admin.log import add_outcomes
from raftlog.node.history import History
from raftlog.operations.inspection.entries import ALL_VALUES


def times_on_page(monkeypatch, first, last):
    """Index -> the second at which it was applied. Batches end with entries 10, 20 and 30, at seconds 1, 2 and 3."""
    history = History("a")
    for second in (1, 2, 3):
        with monkeypatch.context() as patch:
            patch.setattr("raftlog.utils.clock.wall_microseconds", lambda second=second: second * 1_000_000)
            history.note_applied(10 * second, [])
    monkeypatch.setattr("raftlog.admin.log.ask", lambda _, name, indices, timeout: history.applied_between(indices))
    entries = [{"index": index} for index in range(last, first - 1, -1)]
    add_outcomes(None, entries, ALL_VALUES)
    return {entry["index"]: entry["applied_at"].timestamp() for entry in entries if "applied_at" in entry}


def test_a_page_that_begins_within_a_batch_has_the_time_of_each_entry(monkeypatch):
    assert times_on_page(monkeypatch, 18, 21) == {18: 2, 19: 2, 20: 2, 21: 3}


def test_an_entry_that_is_not_applied_has_no_time(monkeypatch):
    assert times_on_page(monkeypatch, 30, 32) == {30: 3}


def test_an_entry_that_may_belong_to_a_forgotten_batch_has_no_time(monkeypatch):
    monkeypatch.setattr("raftlog.node.history.KEPT_ENTRIES", 2)
    assert times_on_page(monkeypatch, 9, 21) == {20: 2, 21: 3}
