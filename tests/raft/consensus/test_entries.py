"""A batch of entries is cut by index, and each broken guarantee is named."""

import pytest

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.raft.consensus.entries import (
    COMMAND,
    NO_OP_PAYLOAD,
    OPEN_SESSION,
    TIME_SET_BACK_PAYLOAD,
    EntryBatch,
    Run,
    client_header,
    client_payload,
)

SESSION = bytes(16)
PAYLOADS = [client_payload(COMMAND, SESSION, sequence, 0, b"") for sequence in range(1, 6)]
# Entries 10 to 14: two of term 1, and three of term 3.
BATCH = EntryBatch(10, [Run(count=2, term=1, log_time=100), Run(count=3, term=3, log_time=200)], PAYLOADS)


@pytest.mark.parametrize(
    ("first_index", "last_index", "expected"),
    [
        (10, 14, BATCH),
        (1, 99, BATCH),
        (
            11,
            12,
            EntryBatch(11, [Run(count=1, term=1, log_time=100), Run(count=1, term=3, log_time=200)], PAYLOADS[1:3]),
        ),
        (13, 99, EntryBatch(13, [Run(count=2, term=3, log_time=200)], PAYLOADS[3:])),
    ],
)
def test_a_slice_has_the_entries_that_the_batch_holds_with_their_terms(first_index, last_index, expected):
    assert BATCH.slice(first_index, last_index) == expected


def test_term_and_log_time_are_found_by_index():
    assert [(BATCH.term_at(index), BATCH.log_time_at(index)) for index in (10, 11, 12)] == [
        (1, 100),
        (1, 100),
        (3, 200),
    ]
    for outside in (9, 15):
        with pytest.raises(IndexError, match=f"index {outside} is not in entries 10-14"):
            BATCH.term_at(outside)


@pytest.mark.parametrize(
    ("batch", "says"),
    [
        (EntryBatch(0, [], []), "first_index 0 is below 1"),
        (EntryBatch(1, [Run(count=0, term=1, log_time=1)], []), "a run of 0 entries"),
        (EntryBatch(1, [Run(count=2, term=1, log_time=1)], [NO_OP_PAYLOAD]), "runs count 2 entries, payloads are 1"),
        (
            EntryBatch(1, [Run(count=1, term=2, log_time=1), Run(count=1, term=1, log_time=1)], [NO_OP_PAYLOAD] * 2),
            "term goes back from 2 to 1",
        ),
        (
            EntryBatch(1, [Run(count=1, term=1, log_time=9), Run(count=1, term=1, log_time=5)], [NO_OP_PAYLOAD] * 2),
            "log time goes back from 9 to 5",
        ),
        (EntryBatch(7, [Run(count=1, term=1, log_time=1)], [b"\xff"]), "entry 7 has the unknown kind ff"),
        (EntryBatch(7, [Run(count=1, term=1, log_time=1)], [b""]), "entry 7 has the unknown kind none"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_broken_guarantee_is_named(batch, says):
    with pytest.raises(InvalidEntry, match=says):
        batch.check()


def test_only_an_entry_that_sets_time_back_may_have_an_earlier_log_time():
    EntryBatch(
        1, [Run(count=1, term=1, log_time=9), Run(count=1, term=1, log_time=5)], [NO_OP_PAYLOAD, TIME_SET_BACK_PAYLOAD]
    ).check()


def test_a_header_comes_back_from_its_payload():
    assert client_header(
        client_payload(kind=OPEN_SESSION, session=SESSION, sequence=0, acknowledged_below=0, body=b"body")
    ) == (OPEN_SESSION, SESSION, 0, 0)
    with pytest.raises(InvalidEntry, match="has no client header"):
        client_header(NO_OP_PAYLOAD)
