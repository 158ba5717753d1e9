"""Table and key alone decide the bucket of a row."""

from zlib import crc32

from raftlog.state_machine.transactions.version_buckets import BUCKETS, buckets_of, first_bucket


def test_consecutive_integer_keys_get_neighbouring_slots_and_wrap_around():
    last = BUCKETS - 1 - first_bucket("item", ()) % BUCKETS
    assert buckets_of("item", [(last,), (last + 1,), (last + 2,)]) == {BUCKETS - 1, 0, 1}


def test_another_key_gets_the_crc_of_the_tables_name_and_its_msgpack():
    assert buckets_of("item", [("tea",)]) == {crc32(b"item\x91\xa3tea") % BUCKETS}
