"""The cache: what each operation does, alone, in batches, in transactions and inside commands."""

import asyncio
import pickle

import pytest
from django.core.cache import caches
from django.core.cache.backends.base import InvalidCacheKey
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.test import override_settings

from raftlog import contrib
from raftlog.consensus.entries import COMMAND
from raftlog.contrib import cache as public
from raftlog.contrib.cache import backend, pending
from raftlog.contrib.cache.backend import RaftlogCache
from raftlog.contrib.cache.models import Entry, Size
from raftlog.exceptions import InsideTransaction, NoLeader, NotMigrated, NotProposed, PayloadTooLarge
from raftlog.state_machine import context
from raftlog.state_machine.context import CommandContext
from tests.contrib.databases import inline, make_tables, node, stock_file  # noqa: F401

BACKEND = {"BACKEND": "raftlog.contrib.cache.RaftlogCache"}


@pytest.fixture
def cache(node):  # noqa: F811
    """The default cache. Another one has its own location. Log time stands still until a test moves it."""
    make_tables(Entry, Size)
    node.log_time = backend.clock.wall_microseconds()
    both = {"default": {**BACKEND, "LOCATION": "here"}, "other": {**BACKEND, "LOCATION": "there"}}
    with override_settings(CACHES=both):
        found = caches["default"]
        found.node = node
        yield found


def commands(node):  # noqa: F811
    return [payload for payload in node.proposed if payload[0] == COMMAND]


def test_a_cached_value_comes_back_with_its_type(cache):
    values = {
        "text": "é",
        "bytes": b"\0\xff",
        "int": 7,
        "bool": True,
        "large": 2**80,
        "none": None,
        "list": [{1: (2,)}],
    }
    assert cache.set_many(values) == []
    assert cache.get_many([*values, "absent"]) == values
    assert [type(cache.get(key)) for key in values] == [type(value) for value in values.values()]
    assert cache.get("absent", "default") == "default"
    assert len(commands(cache.node)) == 1


def test_only_the_first_add_of_a_key_succeeds(cache):
    assert [cache.add("key", 1), cache.add("key", 2), cache.get("key")] == [True, False, 1]


def test_incr_counts_and_keeps_the_time_to_live(cache):
    cache.set("n", 5, timeout=100)
    expires_at = Entry.objects.get().expires_at
    cache.node.log_time += 1_000_000
    assert [cache.incr("n"), cache.incr("n", 10), cache.decr("n", 2), cache.get("n")] == [6, 16, 14, 14]
    assert Entry.objects.get().expires_at == expires_at
    with pytest.raises(ValueError, match="'absent' not found"):
        cache.incr("absent")
    cache.set_many({"text": "x", "bool": True, "huge": 2**63 - 1})
    for key in ("text", "bool"):
        with pytest.raises(TypeError, match="no int"):
            cache.incr(key)
    with pytest.raises(OverflowError, match="64 bits"):
        cache.incr("huge")
    with pytest.raises(TypeError, match=r"delta is 1\.5"):
        cache.incr("n", 1.5)


def test_writes_expire_keys_by_log_time_and_reads_by_the_local_clock(cache, monkeypatch):
    cache.set("key", "old", timeout=10)
    monkeypatch.setattr(backend.clock, "wall_microseconds", lambda: cache.node.log_time + 11_000_000)
    assert cache.get("key") is None  # this host's clock is ahead
    assert cache.add("key", "new") is False  # log time decides
    cache.node.log_time += 10_000_000
    assert cache.add("key", "new") is True
    assert cache.get("key") == "new"


def test_touch_and_delete_return_whether_the_key_was_there(cache):
    cache.set("key", "value", timeout=10)
    assert cache.touch("key", 100) is True
    assert Entry.objects.get().expires_at == cache.node.log_time + 100_000_000
    assert cache.get("key") == "value"
    assert cache.touch("key", None) is True
    assert Entry.objects.get().expires_at is None
    assert [cache.touch("absent"), cache.delete("absent"), cache.delete("key"), cache.delete("key")] == [
        False,
        False,
        True,
        False,
    ]
    cache.set("key", "value")
    assert cache.touch("key", 0) is True
    assert cache.get("key") is None


def test_two_locations_share_no_keys(cache):
    other = caches["other"]
    cache.set("key", 1)
    other.set("key", 2)
    assert [cache.get("key"), other.get("key")] == [1, 2]
    cache.clear()
    assert [cache.get("key"), other.get("key")] == [None, 2]
    assert list(Size.objects.order_by("pk").values_list("pk", "entries")) == [("here", 0), ("there", 1)]


def test_set_many_makes_a_second_entry_only_beyond_the_limits_of_one(cache):
    cache._max_entries = 10_000
    cache.set_many({f"k{n}": n for n in range(pending.CHUNK_KEYS + 1)})
    assert len(commands(cache.node)) == 2
    cache.set_many({"a": b"x" * 200_000, "b": b"x" * 200_000})
    assert len(commands(cache.node)) == 4
    cache.delete_many(["a", "b"])
    assert len(commands(cache.node)) == 5
    assert len(cache.get_many([f"k{n}" for n in range(pending.CHUNK_KEYS + 1)])) == pending.CHUNK_KEYS + 1


def test_culling_deletes_expired_keys_first_and_then_the_oldest(cache):
    cache._max_entries = 6
    cache.set("short", 0, timeout=1)
    for n in range(5):
        cache.set(f"k{n}", n)
    cache.node.log_time += 2_000_000
    cache.set("k5", 5)
    assert sorted(Entry.objects.values_list("number", flat=True)) == [0, 1, 2, 3, 4, 5]
    cache.set("k0", 0)  # a new write, so that k0 is not among the oldest keys
    cache.set("k6", 6)
    assert sorted(Entry.objects.values_list("number", flat=True)) == [0, 3, 4, 5, 6]
    assert Size.objects.get().entries == 5
    cache._cull_frequency = 0
    cache.set_many({"k7": 7, "k8": 8})
    assert sorted(Entry.objects.values_list("number", flat=True)) == [7, 8]


def test_culling_makes_room_for_a_key_whose_old_row_it_deletes(cache):
    cache._max_entries = 3
    for key in "abc":
        cache.set(key, 0)
    cache.set_many({"a": 1, "d": 1})
    assert cache.get_many("abcd") == {"a": 1, "c": 0, "d": 1}


def test_culling_corrects_a_wrong_count_of_entries(cache):
    cache._max_entries = 3
    cache.set_many({"a": 1, "b": 2, "c": 3})
    Entry.objects.filter(number=1).delete()
    cache.set("d", 4)
    assert Size.objects.get().entries == 3
    assert cache.get_many("abcd") == {"b": 2, "c": 3, "d": 4}


# In transactions


def test_writes_of_a_transaction_wait_for_its_commit_and_are_seen_by_it_alone(cache):
    cache.set_many({"a": 1, "b": 2, "c": 3})
    before = len(commands(cache.node))
    with transaction.atomic():
        cache.set("a", 10)
        assert cache.delete("b") is True
        assert cache.delete("b") is False
        assert cache.touch("c", 50) is True
        cache.set_many({"d": 4, "e": 5}, timeout=0)
        assert cache.get_or_set("f", lambda: 6) == 6
        assert cache.get_many("abcdef") == {"a": 10, "c": 3, "f": 6}
        assert len(commands(cache.node)) == before
        with connection.cursor() as cursor:
            cursor.execute("SELECT number FROM raftlog_cache_entry WHERE name LIKE %s", ["%a"])
            assert cursor.fetchone() == (1,)
    assert len(commands(cache.node)) == before + 1
    assert cache.get_many("abcdef") == {"a": 10, "c": 3, "f": 6}


def test_a_transaction_may_write_more_than_one_entry_holds(cache):
    with transaction.atomic():
        cache.clear()
        for key in "abcdef":
            cache.set(key, b"x" * 200_000)
    assert cache.get_many("abcdef") == dict.fromkeys("abcdef", b"x" * 200_000)
    assert len(commands(cache.node)) == 6


def test_a_rollback_drops_the_writes_to_the_cache(cache):
    cache.set("a", 1)
    with transaction.atomic():
        cache.set("a", 2)
        with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012
            cache.clear()
            cache.set("b", 1)
            assert cache.get_many("ab") == {"b": 1}
            raise ZeroDivisionError
        assert cache.get_many("ab") == {"a": 2}
        cache.set("c", 3)
    assert cache.get_many("abc") == {"a": 2, "c": 3}
    with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012
        cache.clear()
        raise ZeroDivisionError
    assert cache.get_many("abc") == {"a": 2, "c": 3}


def test_add_and_incr_are_refused_in_a_transaction(cache):
    with transaction.atomic():
        with pytest.raises(InsideTransaction, match=r"cache\.add\('a'\) inside an open transaction: its answer"):
            cache.add("a", 1)
        with pytest.raises(InsideTransaction, match=r"cache\.incr\('a'\)"):
            cache.decr("a")


def test_a_commit_succeeds_even_if_the_cache_cannot_be_written(cache, caplog):
    cache.node.refuse = lambda payloads: "NoLeader"
    with transaction.atomic():
        cache.set("a", 1)
    (record,) = [record for record in caplog.records if record.name == "raftlog.cache"]
    assert record.levelname == "ERROR"
    assert "here: not written after a commit: :1:a" in record.getMessage()
    with pytest.raises(NoLeader):
        cache.set("a", 1)
    cache.node.refuse = lambda payloads: ""
    assert cache.get("a") is None


def test_a_transaction_depends_only_on_the_keys_that_it_has_read(inline):  # noqa: F811
    make_tables(Entry, Size)
    with override_settings(CACHES={"default": {**BACKEND, "LOCATION": "here"}}), transaction.atomic():
        caches["default"].get("a")
        caches["default"].get_many(["b", "c"])
        control = connection.connection.control
        with control.internal():  # a commit does the same
            read = control.observed.settle()
        assert read.tables == set()
        assert {key for table, key in read.rows} == {("here::1:a",), ("here::1:b",), ("here::1:c",)}


def test_raft_inline_applies_writes_to_the_cache_at_once(raft_inline):
    with override_settings(CACHES={"default": BACKEND}):
        cache = caches["default"]
        cache.set("a", 1)
        assert [cache.incr("a"), cache.add("a", 5), cache.add("b", [6])] == [2, False, True]
        with transaction.atomic():
            cache.set("a", 10)
            with pytest.raises(InsideTransaction):
                cache.incr("a")
        assert cache.get_many("ab") == {"a": 10, "b": [6]}  # the test reads its own writes, although it never commits
        assert [entry.command for entry in raft_inline.entries] == ["raftlog_cache.write"] * 4


# In commands


def test_a_command_can_delete_keys_and_cannot_write_them(cache, monkeypatch):
    cache.set_many({"a": 1, "b": 2})
    assert public.delete_in_command(CommandContext(index=50), "a", "absent") == 1
    assert cache.get_many("ab") == {"b": 2}
    monkeypatch.setattr(context.applying, "command", CommandContext(), raising=False)
    with pytest.raises(InsideTransaction, match="delete_in_command"):
        cache.set("a", 1)
    with pytest.raises(InsideTransaction, match="inside a command"):
        cache.incr("b")
    with pytest.raises(InsideTransaction):
        cache.get_or_set("c", 1)
    monkeypatch.undo()
    with (
        override_settings(CACHES={"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}),
        pytest.raises(TypeError, match="no RaftlogCache"),
    ):
        public.delete_in_command(CommandContext(), "a")


# Mistakes


def test_errors_name_the_wrong_value(cache):
    with pytest.raises(PayloadTooLarge, match=r"raftlog_cache\.write: the arguments take"):
        cache.set("key", b"x" * (1 << 20))
    with pytest.raises(InvalidCacheKey, match="may have 500"), pytest.warns(match="memcached"):
        cache.set("x" * 500, 1)
    with pytest.raises(ImproperlyConfigured, match="LOCATION is 'a:b'"):
        RaftlogCache("a:b", {})
    with pytest.raises(ImproperlyConfigured, match=r"SERIALIZER.*dumps"):
        RaftlogCache("a", {"OPTIONS": {"SERIALIZER": 3}})
    cache.node.unavailable = True
    with pytest.raises(NotProposed):
        cache.set("key", 1)
    assert cache.get("key") is None


def test_a_project_can_choose_another_serializer(cache):
    found = RaftlogCache("json", {"OPTIONS": {"SERIALIZER": "django.core.signing.JSONSerializer"}})
    found.set("key", {"a": [1, "é"]})
    assert Entry.objects.get().data == b'{"a":[1,"\\u00e9"]}'
    assert found.get("key") == {"a": [1, "é"]}
    with pytest.raises(TypeError, match="not JSON serializable"):
        found.set("key", object())


def test_only_readers_deserialize_a_value(cache, monkeypatch):
    loaded = []
    monkeypatch.setattr(pickle, "loads", loaded.append)
    cache.set("key", ["value"])
    cache.touch("key", 5)
    cache.add("key", "x")
    assert loaded == []
    cache.get("key")
    assert len(loaded) == 1


def test_async_methods_do_the_same_as_sync_methods(cache):
    async def use():
        await cache.aset("a", 1)
        await cache.aset_many({"b": 2})
        return [await cache.aget("a"), await cache.aadd("a", 3), await cache.aincr("b"), await cache.aget_many("ab")]

    assert asyncio.run(use()) == [1, False, 3, {"a": 1, "b": 3}]


def test_async_additions_all_count_and_keep_the_time_to_live(cache):
    async def use():
        await asyncio.gather(cache.aincr("n", 5), cache.aincr("n", 5), cache.adecr("n"))

    cache.set("n", 0, timeout=None)
    asyncio.run(use())
    assert Entry.objects.values_list("number", "expires_at").get() == (9, None)


# Missing tables


def test_a_write_before_migrate_is_refused_and_proposes_nothing(cache):
    with connection.schema_editor() as editor:
        editor.delete_model(Entry)
    contrib._find_tables.cache_clear()
    before = len(commands(cache.node))
    with override_settings(CACHES={"default": {**BACKEND, "LOCATION": "other"}}):
        with pytest.raises(NotMigrated, match="raftlog_cache_entry"):
            caches["default"].set("a", 1)
        assert len(commands(cache.node)) == before
        make_tables(Entry)
        caches["default"].set("a", 1)
        assert caches["default"].get("a") == 1
