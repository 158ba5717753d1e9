"""A page that is loaded late still gets the newest request to the bank."""

from demo_site.room.entries import KEPT, RecentEntries
from demo_site.room.labels import NEW_LEADER, OTHER


def view_after(*entries):
    """Return the view after these entries and many notes."""
    view = {}
    recent = RecentEntries(view)
    for index, term, short in [*entries, *((index, 2, OTHER) for index in range(10, 500))]:
        recent.add(index, term, [short, "a sentence"])
    return view


def test_the_newest_request_outlasts_any_number_of_notes():
    view = view_after((1, 1, "4"), (2, 1, "5"), (3, 2, NEW_LEADER))
    assert [key for key, (short, _) in view.items() if short != OTHER] == ["entry:2:1"]
    assert len(view) == KEPT + 1


def test_a_request_that_a_later_leader_has_replaced_does_not_stay():
    view = view_after((1, 1, "4"), (2, 1, "5"), (2, 2, NEW_LEADER))
    assert [key for key, (short, _) in view.items() if short != OTHER] == ["entry:1:1"]
