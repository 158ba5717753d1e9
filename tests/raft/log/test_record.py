"""Records are decoded as they were encoded. A torn record and a damaged one give different answers."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.raft.consensus.entries import TIME_SET_BACK_PAYLOAD, EntryBatch, Run
from raftlog.raft.log.record import (
    BadRecord,
    body_of,
    decode_batch,
    encode_batch,
    frame,
    is_whole,
    parse_header,
    sectors_for,
)

PLACE = {"sequence": 7, "position": 3}


def encoded(batch: EntryBatch) -> bytes:
    [draft] = encode_batch(batch)
    return frame(draft, **PLACE, synced=2)


def decoded(snapshot: bytes) -> EntryBatch:
    header = parse_header(snapshot[:512], **PLACE)
    assert len(snapshot) == header.sectors * 512
    assert is_whole(snapshot)
    return decode_batch(header, body_of(header, snapshot))


_payloads = st.lists(
    st.builds(bytes.__add__, st.sampled_from([b"\0", b"\1", b"\3"]), st.binary(max_size=900)), min_size=1
)


@settings(max_examples=100, deadline=None)
@given(payloads=_payloads, first_index=st.integers(1, 1 << 62), split=st.integers(0, 100))
def test_a_batch_is_decoded_as_it_was_encoded(payloads, first_index, split):
    split = min(split, len(payloads) - 1)
    runs = [Run(count=split, term=3, log_time=10)] if split else []
    batch = EntryBatch(first_index, [*runs, Run(count=len(payloads) - split, term=1 << 40, log_time=1 << 60)], payloads)
    snapshot = encoded(batch)
    assert len(snapshot) == sectors_for(len(encode_batch(batch)[0].body)) * 512
    assert decoded(snapshot) == batch
    wanted = [first_index + at for at, payload in enumerate(payloads) if payload[0] == 1]
    assert encode_batch(batch)[0].configurations == wanted


@pytest.mark.parametrize("size", [1, 300, 435, 436, 437, 511, 512, 513, 2000])
def test_payloads_that_end_near_the_edge_of_a_sector_are_decoded_as_encoded(size):
    batch = EntryBatch(1, [Run(count=1, term=1, log_time=1)], [b"\3" + b"\xff" * (size - 1)])
    assert decoded(encoded(batch)) == batch


def test_log_time_may_go_back_only_at_an_entry_that_says_so():
    runs = [Run(count=1, term=1, log_time=9), Run(count=2, term=1, log_time=5)]
    batch = EntryBatch(1, runs, [b"\3", TIME_SET_BACK_PAYLOAD, b"\3"])
    assert decoded(encoded(batch)) == batch
    with pytest.raises(InvalidEntry, match="log time goes back from 9 to 5"):
        encode_batch(EntryBatch(1, runs, [b"\3", b"\3", TIME_SET_BACK_PAYLOAD]))


def test_every_flipped_bit_is_found():
    snapshot = bytearray(encoded(EntryBatch(5, [Run(count=2, term=1, log_time=1)], [b"\3" + bytes(600), b"\3abc"])))
    for at in range(len(snapshot)):
        snapshot[at] ^= 1 << at % 8
        with pytest.raises(BadRecord):
            decoded(bytes(snapshot))
        snapshot[at] ^= 1 << at % 8


def test_record_with_sectors_never_written_is_not_whole_but_not_damaged():
    snapshot = encoded(EntryBatch(5, [Run(count=1, term=1, log_time=1)], [b"\3" + b"x" * 2000]))
    for sector in range(1, len(snapshot) // 512):
        torn = snapshot[: sector * 512] + bytes(512) + snapshot[sector * 512 + 512 :]
        assert not is_whole(torn)


def test_sector_that_is_neither_zero_nor_marked_is_damage():
    snapshot = bytearray(encoded(EntryBatch(5, [Run(count=1, term=1, log_time=1)], [b"\3" + b"x" * 2000])))
    snapshot[1023] = 0
    with pytest.raises(BadRecord, match="marker 0x00"):
        is_whole(bytes(snapshot))


@pytest.mark.parametrize("place", [{"sequence": 8, "position": 3}, {"sequence": 7, "position": 4}])
def test_record_of_another_place_is_refused(place):
    snapshot = encoded(EntryBatch(5, [Run(count=1, term=1, log_time=1)], [b"\3"]))
    with pytest.raises(BadRecord, match="belongs to sector 3 of segment 7"):
        parse_header(snapshot, **place)
