"""A command with an idempotency key is done once, from whichever process it is repeated. Keys expire."""

import asyncio
import datetime
import sqlite3
import uuid
from contextlib import closing
from decimal import Decimal

import pytest
from django.db import connection, models
from django.test import override_settings
from django.test.utils import CaptureQueriesContext

import raftlog
from raftlog.client import propose
from raftlog.client.session import ClientSession
from raftlog.commands.decorator import Command
from raftlog.commands.idempotency import idempotency_table
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.values import codec
from raftlog.conf import given_settings
from raftlog.exceptions import IdempotencyKeyReused, InvalidArguments, OutcomeUnknown
from raftlog.exceptions.commands import NotMigrated
from raftlog.models import IdempotencyKey
from raftlog.operations.inspection.entries import ALL_VALUES, describe
from tests.apply.log import batch
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.commands.caller import Caller
from tests.commands.warehouse_state import is_command, stock

KEY = IdempotencyName("", "k")


@pytest.fixture
def table(nails):
    """Make the table, which a migration makes in a project."""
    with connection.schema_editor() as editor:
        editor.create_model(IdempotencyKey)


def take(quantity=3, key="k", **options):
    return commands.take.using(idempotency_key=key, **options).propose(name="nail", quantity=quantity)


def another_process():
    """A log with another session, as of another process."""
    propose._process.session = ClientSession(propose._process.current().proposer)


def test_a_repeat_of_another_process_gets_the_recorded_result_and_is_not_run(nails, table):
    assert take() == 97
    another_process()
    assert take() == 97
    assert asyncio.run(commands.take.using(idempotency_key="k").apropose(name="nail", quantity=3)) == 97
    assert stock() == 97
    assert take(key="other") == 94
    assert take(idempotency_scope="ann") == 91


def test_a_key_is_valid_only_for_the_request_that_first_used_it(nails, table):
    take()
    with pytest.raises(IdempotencyKeyReused, match="'k' was used before"):
        take(quantity=4)
    with pytest.raises(raftlog.exceptions.IdempotencyKeyReused):
        commands.take_blindly.using(idempotency_key="k").propose(name="nail", quantity=3)
    assert stock() == 97


def test_what_failed_is_not_recorded_and_may_be_tried_again(nails, table):
    with pytest.raises(commands.OutOfStock):
        take(quantity=1000)
    Item.objects.update(stock=2000)
    assert take(quantity=1000) == 1000
    assert take(quantity=1000) == 1000


def test_an_answer_that_was_lost_is_found_by_the_key(nails, table):
    nails.lose_answer = is_command
    with pytest.raises(OutcomeUnknown):
        take(timeout=0.05)
    nails.settle()
    assert raftlog.outcome(idempotency_key="k") == 97
    assert asyncio.run(raftlog.aoutcome(idempotency_key="k", timeout=1)) == 97
    with pytest.raises(OutcomeUnknown, match="with key 'other'"):
        raftlog.outcome(idempotency_key="other")
    with pytest.raises(ValueError, match="key, not both"):
        raftlog.outcome("x:1", idempotency_key="k")
    nails.lose_answer = lambda payloads: False
    another_process()
    assert take() == 97
    assert stock() == 97


@pytest.mark.parametrize("key", ["", "x" * 201, "a\n", "\x00", "\ud800", 7])
def test_a_key_that_cannot_be_one_is_refused_before_anything_is_proposed(nails, key):
    proposed = len(nails.proposed)
    with pytest.raises(InvalidArguments, match="1 to 200 printable characters"):
        take(key=key)
    assert len(nails.proposed) == proposed


def test_repeats_in_one_group_have_the_same_results(nails, table):
    caller = Caller(nails)
    keys = [KEY, KEY, IdempotencyName("", "l"), KEY]
    assert caller.together(*(caller.call(commands.take, key=key, name="nail", quantity=1) for key in keys)) == [
        99,
        99,
        98,
        99,
    ]
    assert stock() == 98


def test_a_new_default_does_not_make_a_repeat_another_call():
    old, new = Command(lambda a: 0, name="c"), Command(lambda a, b=1: 0, name="c")
    bodies = old.encode({"a": 1}, 1000, KEY), new.encode({"a": 1}, 1000, KEY), new.encode({"a": 1, "b": 1}, 1000, KEY)
    assert len({codec.decode_command(body).keyed for body in bodies}) == 1


def test_a_key_counts_until_it_expires_by_log_time(leader):
    commands.add_item.propose(name="nail", stock=100)
    assert [take(1), take(1)] == [99, 99]
    leader.log_time += idempotency_table.lifetime() + 1
    assert [take(1), take(1)] == [98, 98]
    assert IdempotencyKey.objects.get().expires_at == leader.log_time + 24 * 3600 * 1_000_000


def test_a_key_is_removed_only_after_the_lifetime_with_which_it_was_recorded(leader, monkeypatch):
    def keys_after(seconds, key):
        leader.log_time += seconds * 1_000_000
        take(key=key)
        return "".join(key for key in "abcde" if IdempotencyKey.objects.filter(pk=idempotency_table.row_id("", key)))

    monkeypatch.setattr(idempotency_table, "FORGET_EVERY", 1)
    commands.add_item.propose(name="nail", stock=100)
    take(key="a")
    with override_settings(RAFTLOG=given_settings() | {"IDEMPOTENCY_KEY_LIFETIME": 60}):
        assert [keys_after(0, "b"), keys_after(60, "c"), keys_after(1, "d")] == ["ab", "abc", "acd"]
        assert take(key="a") == 97
        assert keys_after(24 * 3600, "e") == "e"


def test_the_lifetime_is_a_setting(settings):
    settings.RAFTLOG = {"IDEMPOTENCY_KEY_LIFETIME": 90}
    assert idempotency_table.lifetime() == 90_000_000


@pytest.mark.parametrize("leader", ["sqlite"], indirect=True)
def test_expiry_reads_only_a_range_of_the_index(leader):
    idempotency_table.record("default", KEY.asking(), None, log_time=1, result=b"")
    with CaptureQueriesContext(connection) as queries:
        idempotency_table.forget_expired("default", leader.log_time)
    statements = [query["sql"] for query in queries if "idempotencykey" in query["sql"]]
    assert len(statements) == 2
    with closing(sqlite3.connect(connection.settings_dict["NAME"])) as database:
        for statement in statements:
            assert "(expires_at<?)" in database.execute(f"EXPLAIN QUERY PLAN {statement}").fetchone()[3]


def test_without_the_table_a_keyed_command_fails(nails):
    with pytest.raises(NotMigrated, match=r"manage\.py migrate"):
        take()
    assert stock() == 100


def test_the_digest_is_the_same_for_equal_arguments():
    assert codec.digest({"a": 1, "b": {"d": 2, "c": 3}}) == codec.digest({"b": {"c": 3, "d": 2}, "a": 1})
    assert codec.digest({"a": 1}) != codec.digest({"a": "1"})


def test_only_equal_values_share_a_digest():
    noon = datetime.datetime(2026, 1, 1, 12, tzinfo=datetime.UTC)
    groups = [
        [Decimal(20), Decimal("20.00"), Decimal("2E1"), 20, 20.0],
        [Decimal("-0.0"), Decimal(0)],
        [Decimal("0.5"), Decimal("0.500")],
        [Decimal("0.5" + "0" * 40 + "1")],
        [Decimal("1E999999"), Decimal("10E999998")],
        [Decimal("sNaN")],
        [{Decimal("1.50"): 1, "a": 2}, {"a": 2, Decimal("1.5"): 1}],
        [{Decimal("1.50")}, frozenset({Decimal("1.5")})],
        [noon, noon.astimezone(datetime.timezone(datetime.timedelta(hours=2)))],
        [noon.replace(tzinfo=None)],
        [models.TextChoices("Status", "NEW").NEW, "NEW"],
    ]
    digests = [{codec.digest([value]) for value in group} for group in groups]
    assert [len(each) for each in digests] == [1] * len(groups)
    assert len(set.union(*digests)) == len(groups)


def test_the_log_shows_the_key(nails, table):
    take()
    (shown,) = describe(batch(nails.worker.entries[-1:], 7), lambda table, digest: None, ALL_VALUES)
    assert (shown["command"], shown["idempotency_scope"], shown["idempotency_key"]) == ("warehouse.take", "", "k")


def test_the_bytes_of_a_key_are_as_documented(leader):
    def size():
        if connection.vendor == "sqlite":
            with closing(sqlite3.connect(connection.settings_dict["NAME"])) as database:
                return len(database.serialize())
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_total_relation_size('raftlog_idempotencykey')")
            return cursor.fetchone()[0]

    before, keys = size(), [str(uuid.UUID(int=number)) for number in range(3000)]
    IdempotencyKey.objects.bulk_create(
        IdempotencyKey(
            idempotency_table.row_id("", key), "", key, bytes(16), leader.log_time + number, codec.encode(number)
        )
        for number, key in enumerate(keys)
    )
    documented = {"sqlite": 250, "postgresql": 350}[connection.vendor]
    assert (size() - before) / len(keys) == pytest.approx(documented, rel=0.15)
