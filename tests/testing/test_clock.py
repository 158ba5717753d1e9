"""In a test, commands and `timezone.now()` have one clock, which leaves nothing for the next test."""

import datetime
import sys
import time

import pytest
import time_machine
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from raftlog.testing.django import RaftInlineTestCase
from raftlog.testing.frozen_clock import FrozenClock
from raftlog.testing.inline import DefaultInline, Inline
from raftlog.utils import clock
from tests.apply.conftest import project_database  # noqa: F401
from tests.apply.warehouse.commands import add_item

pytestmark = [pytest.mark.usefixtures("project_database"), pytest.mark.django_db]

DAY = datetime.timedelta(days=1)


def test_travel_moves_the_clock_until_the_end_of_the_test(settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    with Inline() as inline:
        began = timezone.now()
        assert inline.travel(DAY) == timezone.now() == began + DAY
        assert time.tzname[0] == "JST"
    assert began < timezone.now() < began + DAY


def test_travel_continues_from_a_time_that_the_test_has_set(raft_inline):
    began = raft_inline.now
    with time_machine.travel(began - 9 * DAY, tick=False):
        assert raft_inline.travel(DAY) == timezone.now() == began - 8 * DAY
    assert raft_inline.now == began


def test_travel_refuses_a_clock_that_it_cannot_move(raft_inline, monkeypatch):
    monkeypatch.setattr(clock, "_time_ns", lambda: 10**18)
    with pytest.raises(RuntimeError, match="Use time-machine"):
        raft_inline.travel(1)


def test_without_the_fixture_log_time_comes_back_with_the_clock():
    with DefaultInline() as inline:
        with time_machine.travel(DAY):
            add_item.propose(name="tea")
        assert inline.now <= timezone.now()


class TravelTest(RaftInlineTestCase):
    @classmethod
    def setUpTestData(cls):
        cls.began = timezone.now()

    def setUp(self):
        """It does not call super(), which Django's own classes do not need."""

    def test_a_test_begins_at_the_time_of_its_class(self):
        assert timezone.now() == self.began
        self.raft_inline.travel(DAY)

    test_the_next_test_does_too = test_a_test_begins_at_the_time_of_its_class


def test_the_error_without_time_machine_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "time_machine", None)
    with pytest.raises(ImproperlyConfigured, match=r"raftlog\[testing\]"), FrozenClock():
        pass
