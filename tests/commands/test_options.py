"""`using()` can be chained, and keeps the options of `propose()` apart from those of `schedule()`."""

import datetime

import pytest
from django.db import connection

import raftlog
from raftlog.apply.metadata.tables import ScheduledCall
from raftlog.commands.context import EPOCH
from tests.apply.warehouse.commands import add_item

MINUTE = datetime.timedelta(minutes=1)


def test_options_of_a_proposal_are_added_and_overridden_in_a_copy(leader):
    first = add_item.using(idempotency_scope="shop").using(idempotency_key="a")
    milk = first.using(idempotency_key="b").propose(name="milk")
    tea = first.propose(name="tea")
    salt = first.using(idempotency_key=None).propose(name="salt")
    assert len({milk, tea, salt}) == 3
    assert raftlog.outcome(idempotency_key="a", idempotency_scope="shop") == tea
    assert raftlog.outcome(idempotency_key="b", idempotency_scope="shop") == milk


def test_options_of_a_scheduled_call_are_added_and_overridden_in_a_copy(leader):
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)
    first = add_item.using(run_after=EPOCH + MINUTE).using(schedule_key="a")
    first.using(schedule_key="b").using(run_after=EPOCH + 3 * MINUTE).schedule(name="milk")
    first.schedule(name="tea")
    assert dict(ScheduledCall.objects.values_list("key", "run_after")) == {"a": 60_000_000, "b": 180_000_000}
    assert add_item.cancel(schedule_key="b")


def test_options_of_both_kinds_are_refused_at_once():
    with pytest.raises(TypeError, match=r"got timeout, run_after\. Pass only options of propose\(\)"):
        add_item.using(timeout=1, run_after=MINUTE)
    with pytest.raises(TypeError, match="got idempotency_key, schedule_key"):
        add_item.using(idempotency_key="k").using(schedule_key="k")
    with pytest.raises(TypeError, match="got run_after, idempotency_key"):
        add_item.using(run_after=MINUTE).using(idempotency_key="k")


def test_an_unknown_option_is_refused_with_the_known_ones():
    with pytest.raises(TypeError, match=r"got key\. .*idempotency_key.*schedule_key"):
        add_item.using(key="k")


def test_no_method_is_offered_that_would_ignore_an_option():
    def methods(**options):
        return {name for name in dir(add_item.using(**options)) if not name.startswith("_")}

    assert methods(idempotency_key="k") == {"using", "propose", "apropose"}
    assert methods(run_after=MINUTE) == methods(schedule_key="k") == {"using", "schedule", "aschedule"}
    assert methods() >= {"propose", "schedule"}
