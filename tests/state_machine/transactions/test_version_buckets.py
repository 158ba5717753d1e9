"""Table and key alone decide the slot of a row."""

from zlib import crc32

from raftlog.state_machine.transactions.version_buckets import SLOTS, first_slot, slots_of


def test_consecutive_integer_keys_get_neighbouring_slots_and_wrap_around():
    last = SLOTS - 1 - first_slot("item", ()) % SLOTS
    assert slots_of("item", [(last,), (last + 1,), (last + 2,)]) == {SLOTS - 1, 0, 1}


def test_another_key_gets_the_crc_of_the_tables_name_and_its_msgpack():
    assert slots_of("item", [("tea",)]) == {crc32(b"item\x91\xa3tea") % SLOTS}
