"""Commands take and return dates under freezegun, which replaces the classes of `datetime` in every module."""

import dataclasses
import importlib
from datetime import UTC, date, datetime

import pytest
from freezegun import freeze_time

from tests.lazy_names import lazy_importers


@dataclasses.dataclass
class Stay:
    arrival: date
    booked_at: datetime | None


def day_of(when: datetime) -> date:
    return when.date()


def stays(days: list[date], booked_at: datetime) -> dict[date, Stay]:
    return {day: Stay(day, booked_at) for day in days}


@pytest.mark.parametrize("zone", [UTC, None])
def test_dates_arrive_and_return(leader, declare, zone):
    with freeze_time("2030-01-01"):
        now = datetime.now(zone)
        assert declare(day_of).propose(now) == date(2030, 1, 1)
        assert declare(stays).propose([now.date()], now) == {now.date(): Stay(now.date(), now)}


@pytest.mark.slow
def test_every_lazy_name_can_be_resolved_as_freezegun_does():
    """It reads all attributes of all modules, whichever apps are installed."""
    for name, importers in lazy_importers().items():
        for importer in importers:
            getattr(importlib.import_module(importer), name.rpartition(".")[2], None)
