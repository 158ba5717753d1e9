"""A scheduled call takes effect once, unless it is cancelled (rule: scheduled calls). These tests are the scheduler."""

import asyncio
import datetime
import logging
import threading

import pytest
from django.db import DatabaseError, connection, connections, transaction
from django.db.models.signals import pre_delete
from django.utils import timezone, translation

from raftlog.commands.context import EPOCH
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.scheduling.scheduled_states import ORDERING, count_states, in_state
from raftlog.commands.values import codec
from raftlog.exceptions import CommandNotSupported, InsideTransaction, InvalidArguments
from raftlog.exceptions.commands import CommandCrashed
from raftlog.models import ScheduledCall
from tests.apply.warehouse.commands import add_item, run_sql, take
from tests.apply.warehouse.models import Item
from tests.backends import postgresql
from tests.backends.sqlite3.capture.schemas import REVIVE, TREE
from tests.marks import LONG_POSTGRESQL
from tests.waiting import wait_until

SECOND = datetime.timedelta(seconds=1)


@pytest.fixture
def now(leader):
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)
    return EPOCH + datetime.timedelta(microseconds=leader.log_time)


def due(leader):
    return schedule_table.due_calls("default", leader.log_time, 100)


def run(leader, calls):
    leader.worker.add([call.payload for call in calls])
    leader.settle()


def travel(leader, seconds):
    leader.log_time += round(seconds * 1_000_000)
    run(leader, due(leader))


def names():
    return list(Item.objects.order_by("pk").values_list("name", flat=True))


def test_calls_run_at_their_times_and_in_their_order(leader, now):
    for name, seconds in [("third", 3), ("first", 1), ("second", 2), ("fourth", 3), ("never", 9)]:
        add_item.using(run_after=now + seconds * SECOND).schedule(name=name)
    travel(leader, 0.999999)
    assert names() == []
    travel(leader, 3)
    assert names() == ["first", "second", "third", "fourth"]
    assert ScheduledCall.objects.count() == 1


def test_a_call_that_is_queued_again_takes_effect_once(leader, now):
    """A new leader may read the row before it has applied the entry that deletes it."""
    Item.objects.create(name="tea", stock=5)
    take.using(run_after=now).schedule(name="tea", quantity=1)
    calls = due(leader)
    run(leader, calls)
    entries = len(leader.worker.entries)
    run(leader, calls)
    assert Item.objects.get().stock == 4
    assert len(leader.worker.entries) == entries


@pytest.mark.parametrize("change", ["cancel", "postpone", "replace"])
def test_a_call_that_has_changed_since_it_was_queued_is_skipped(leader, now, change):
    add_item.using(run_after=now, schedule_key="k").schedule(name="old")
    calls = due(leader)
    if change == "cancel":
        assert add_item.cancel("k")
    elif change == "postpone":
        add_item.using(run_after=now + SECOND, schedule_key="k").schedule(name="old")
    else:
        add_item.using(run_after=now, schedule_key="k").schedule(name="new")
    run(leader, calls)
    assert names() == []
    travel(leader, 1)
    assert names() == {"cancel": [], "postpone": ["old"], "replace": ["new"]}[change]


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_cancellation_beside_a_running_call_loses_or_finds_its_successor(leader, now, declare, has_successor):
    has_begun, may_end = threading.Event(), threading.Event()

    @declare
    def slow():
        has_begun.set()
        assert may_end.wait(20)
        Item.objects.create(name="done")
        if has_successor:
            slow.using(run_after=SECOND, schedule_key="k").schedule()

    slow.using(run_after=now, schedule_key="k").schedule()
    leader.worker.add([call.payload for call in due(leader)])
    assert has_begun.wait(20)
    threading.Timer(0.1, may_end.set).start()
    was_cancelled = slow.cancel("k")
    leader.settle()
    outcomes = [(has_successor, ["done"])]
    if connection.vendor == "sqlite":  # this node's write lock holds nothing back, so the call may lose certification
        outcomes.append((True, []))
    assert (was_cancelled, names()) in outcomes
    assert not ScheduledCall.objects.exists()


def test_a_cancellation_that_is_open_when_the_call_begins_wins(leader, now):
    add_item.using(run_after=now, schedule_key="k").schedule(name="tea")
    calls = due(leader)
    with transaction.atomic():
        assert add_item.cancel("k")
        leader.worker.add([call.payload for call in calls])
        wait_until(lambda: leader.worker.batches)
    leader.settle()
    assert (names(), ScheduledCall.objects.count()) == ([], 0)


def test_a_key_belongs_to_one_command(now):
    add_item.using(schedule_key="k").schedule(name="tea")
    take.using(schedule_key="k").schedule(name="tea", quantity=1)
    assert [take.cancel("k"), take.cancel("k"), add_item.cancel("k")] == [True, False, True]


def test_a_call_is_stored_only_if_its_transaction_or_command_commits(now, declare):
    @declare
    def plans(fails: bool):
        add_item.schedule(name=f"fails: {fails}")
        assert not fails

    with transaction.atomic():
        add_item.schedule(name="rolled back")
        transaction.set_rollback(True)
    with pytest.raises(Exception, match="AssertionError"):
        plans.propose(fails=True)
    assert not ScheduledCall.objects.exists()
    plans.propose(fails=False)
    assert ScheduledCall.objects.count() == 1


def test_a_call_can_schedule_its_successor_by_the_clusters_time_and_under_its_own_key(leader, now, declare):
    @declare
    def repeats(number: int):
        Item.objects.create(name=str(number))
        repeats.using(run_after=SECOND, schedule_key="k").schedule(number + 1)

    repeats.using(run_after=now, schedule_key="k").schedule(1)
    for seconds in (0, 0.5, 0.5):
        travel(leader, seconds)
    assert names() == ["1", "2"]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["declared", "undeclared", "constraint", "closes", "read-only", "unknown"])
def test_a_call_that_fails_is_kept_and_the_others_run(leader, now, declare, caplog, how):
    def fails():
        Item.objects.create(name="rolled back")
        if how == "constraint":
            Item.objects.create(name="before")
        if how == "closes":
            connection.close()
        if how == "read-only":
            is_sqlite = connection.vendor == "sqlite"
            connection.cursor().execute(
                "PRAGMA query_only = 1" if is_sqlite else "SET default_transaction_read_only = on"
            )
        raise KeyError("as told")

    failing = declare(fails, raises=[KeyError] if how == "declared" else [])
    options = {"run_after": now}
    add_item.using(**options).schedule(name="before")
    failing.using(**options, schedule_key="k").schedule()
    add_item.using(**options).schedule(name="after")
    if how == "unknown":
        ScheduledCall.objects.filter(key="k").update(body=codec.encode_command("shop.removed", {}))
    travel(leader, 0)
    assert names() == ["before", "after"]
    row = ScheduledCall.objects.get()
    assert row.failed_at == (0 if how == "unknown" else leader.log_time)
    failure = decrypt_failure(bytes(row.failure))
    if how == "unknown":
        assert "has no command 'shop.removed'" in failure.text
    else:
        assert "in fails" in failure.traceback
        assert any(record.levelno == logging.ERROR and failing.name in record.message for record in caplog.records)
    assert due(leader) == []
    assert count_states("default", leader.log_time) == ((0, 1, 0) if how == "unknown" else (1, 0, 0))


@pytest.mark.parametrize("leader", ["sqlite"], indirect=True)
def test_a_call_whose_entry_is_always_rejected_is_kept_and_the_others_run(leader, now):
    connection.cursor().executescript(TREE + REVIVE)
    run_sql.using(run_after=now).schedule(sql="DELETE FROM tree WHERE id = 3")
    add_item.using(run_after=now).schedule(name="after")
    travel(leader, 0)
    assert (names(), due(leader)) == (["after"], [])
    assert "cannot be applied" in decrypt_failure(bytes(ScheduledCall.objects.get().failure)).text


def schedule_unknown(now):
    schedule_table.store(
        "default", "test.new", codec.encode_command("test.new", {}), (now - EPOCH) // now.resolution, "k", ""
    )


def test_a_transient_failure_is_retried_with_growing_pauses_for_an_hour(leader, now):
    schedule_unknown(now)
    travel(leader, 0)
    pauses = []
    while not (row := ScheduledCall.objects.get()).failed_at and len(pauses) < 100:
        assert decrypt_failure(bytes(row.failure)).retry_at == row.run_after
        pauses.append((row.run_after - leader.log_time) / 1e6)
        travel(leader, pauses[-1])
    assert (pauses[0], sum(pauses), row.failed_attempts) == (1, 3600, 20)
    assert pauses == sorted(pauses)
    assert not decrypt_failure(bytes(row.failure)).retry_at


def test_neither_an_outage_nor_a_second_copy_uses_up_the_retries(leader, now, declare):
    schedule_unknown(now)
    calls = due(leader)
    run(leader, calls)
    run(leader, calls)
    travel(leader, 7200)
    assert ScheduledCall.objects.values_list("failed_at", "failed_attempts").get() == (0, 2)

    def new():
        Item.objects.create(name="new")

    declare(new, name="test.new")
    travel(leader, 2)
    assert (names(), ScheduledCall.objects.count()) == (["new"], 0)


def test_a_call_that_is_replaced_or_made_due_has_all_retries_again(leader, now):
    schedule_unknown(now)
    for renew in (
        lambda: schedule_unknown(now),
        lambda: schedule_table.run_now(ScheduledCall.objects, leader.log_time),
    ):
        travel(leader, 0)
        renew()
        assert ScheduledCall.objects.get().failed_attempts == 0


def test_an_argument_that_the_leader_lacks_is_a_transient_failure(leader, now):
    add_item.using(run_after=now).schedule(name="tea")
    ScheduledCall.objects.update(body=codec.encode_command(add_item.name, {"name": "tea", "colour": "green"}))
    travel(leader, 0)
    assert count_states("default", leader.log_time) == (0, 1, 0)


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_a_call_that_is_due_before_its_migration_runs_after_it(leader, now, declare, is_wrapped):
    @declare
    def reads():
        try:
            connection.cursor().execute("SELECT remark FROM warehouse_item")
        except DatabaseError as error:
            if is_wrapped:
                raise LookupError from error
            raise

    reads.using(run_after=now).schedule()
    travel(leader, 0)
    assert count_states("default", leader.log_time) == (0, 1, 0)
    with connection.schema_editor() as editor:
        editor.execute("ALTER TABLE warehouse_item ADD remark text")
    travel(leader, 1)
    assert not ScheduledCall.objects.exists()


@pytest.mark.parametrize("leader", [LONG_POSTGRESQL], indirect=True)
@pytest.mark.parametrize("when", ["in the function", "after the function", "another database"])
def test_a_call_that_loses_its_connection_is_retried(leader, now, declare, when):
    faults = [when]

    @declare
    def adds():
        Item.objects.create(name="tea")
        if not faults:
            return
        faults.clear()
        with connection.wrap_database_errors, postgresql.connect(connection.settings_dict) as other:
            victim = other.cursor() if when == "another database" else connection.cursor()
            victim.execute("SELECT pg_backend_pid()")
            other.execute("SELECT pg_terminate_backend(%s, 10000)", victim.fetchone())
        if when == "in the function":
            Item.objects.count()

    adds.using(run_after=now).schedule()
    travel(leader, 0)
    travel(leader, 1)
    assert (names(), ScheduledCall.objects.count()) == (["tea"], 0)


def test_the_functions_own_exception_is_final_whatever_its_class(leader, now, declare):
    @declare
    def fails(crashed: bool):
        raise CommandCrashed("name", "text") if crashed else CommandNotSupported("text")

    for crashed in (False, True):
        fails.using(run_after=now).schedule(crashed)
    travel(leader, 0)
    assert count_states("default", leader.log_time) == (2, 0, 0)


def test_the_lists_of_calls_follow_an_index(now):
    ScheduledCall.objects.bulk_create(ScheduledCall(run_after=number) for number in range(500))
    calls = ScheduledCall.objects.order_by(*ORDERING)
    with transaction.atomic(), connection.cursor() as cursor:
        if connection.vendor == "postgresql":  # the table is small
            cursor.execute("SET LOCAL enable_sort = off")
        for query in (calls, schedule_table._waiting("default"), in_state(calls, "failed", 0)):
            plan = query[:100].explain()
            assert "raftlog_scheduledcall_due" in plan
            assert "Sort" not in plan
            assert "TEMP B-TREE" not in plan
        assert "raftlog_scheduledcall_retried" in in_state(ScheduledCall.objects, "retrying", 0).explain()


def test_a_failed_call_runs_again_when_it_is_made_due_or_replaced(leader, now):
    for key in "ab":
        take.using(run_after=now, schedule_key=key).schedule(name="tea", quantity=1)
    travel(leader, 0)
    Item.objects.create(name="tea", stock=5)
    assert schedule_table.run_now(ScheduledCall.objects.filter(key="a"), leader.log_time) == 1
    take.using(run_after=now, schedule_key="b").schedule(name="tea", quantity=2)
    travel(leader, 0)
    assert (Item.objects.get().stock, ScheduledCall.objects.count()) == (2, 0)


def test_the_projects_receivers_do_not_hear_of_a_calls_row(leader, now):
    def fails(**arguments):
        raise AssertionError

    pre_delete.connect(fails)
    try:
        for key in "ab":
            add_item.using(run_after=now, schedule_key=key).schedule(name=key)
        assert add_item.cancel("a")
        travel(leader, 0)
    finally:
        pre_delete.disconnect(fails)
    assert names() == ["b"]


def test_a_call_has_the_language_and_time_zone_of_its_scheduler(leader, now, declare):
    @declare
    def notes():
        Item.objects.create(name=f"{translation.get_language()} {timezone.get_current_timezone_name()}")

    with translation.override("de"), timezone.override("Asia/Tokyo"):
        notes.using(run_after=now).schedule()
    travel(leader, 0)
    assert names() == ["de Asia/Tokyo"]


def test_the_asynchronous_methods(now):
    async def main():
        await add_item.aschedule(name="tea")
        await add_item.using(schedule_key="k").aschedule(name="milk")
        return await add_item.acancel("k")

    assert asyncio.run(main())
    assert ScheduledCall.objects.count() == 1


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"run_after": datetime.datetime(2030, 1, 1)}, "no time zone"),
        ({"run_after": datetime.datetime.max.replace(tzinfo=datetime.UTC)}, "from 2 to 9998"),
        ({"run_after": 60}, "a datetime or a timedelta"),
        ({"schedule_key": ""}, "1 to 200"),
        ({"schedule_key": 7}, "must be a str"),
    ],
)
def test_an_invalid_option_is_refused(settings, options, words):
    settings.USE_TZ = True
    with pytest.raises(InvalidArguments, match=words):
        add_item.using(**options).schedule(name="tea")


def test_a_transaction_on_another_database_is_refused(now, monkeypatch):
    other = type("Other", (), {"alias": "stock", "in_atomic_block": True, "atomic_blocks": []})
    with monkeypatch.context() as patch:
        patch.setattr(connections, "all", lambda initialized_only: [connection, other])
        with pytest.raises(InsideTransaction, match=r"atomic\(using='default'\)"):
            add_item.schedule(name="tea")
        with transaction.atomic():
            add_item.schedule(name="tea")
    assert ScheduledCall.objects.count() == 1
