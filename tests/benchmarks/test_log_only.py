"""The state machine without a database answers each client entry, and remembers the newest keys."""

import pytest

from benchmarks.log_only import state_machine
from benchmarks.log_only.state_machine import NONE_RESULT, LogOnlyStateMachine
from raftlog.raft.consensus.entries import KEY, NO_OP_PAYLOAD, OPEN_SESSION, PLAIN, EntryBatch, Run, client_payload
from raftlog.raft.server.ports import APPLIED, Outcome

SESSION = bytes(16)


def payload(sequence: int) -> bytes:
    return client_payload(PLAIN if sequence else OPEN_SESSION, SESSION, sequence, 0, b"body")


def batch(first_index: int, payloads: list[bytes]) -> EntryBatch:
    return EntryBatch(first_index, [Run(len(payloads), 1, 0)], payloads)


def test_each_client_entry_is_answered_and_a_repeat_with_the_index_of_its_first_copy():
    machine = LogOnlyStateMachine()
    payloads = [NO_OP_PAYLOAD, payload(0), payload(1), payload(1), payload(2)]
    outcomes = machine.apply(batch(1, payloads))
    assert outcomes == [
        Outcome(payload(sequence)[KEY], APPLIED, index, NONE_RESULT)
        for sequence, index in ((0, 2), (1, 3), (1, 3), (2, 5))
    ]
    assert machine.last_applied == 5
    assert machine.apply(batch(6, [payload(2)]))[0].index == 5


def test_a_batch_must_begin_where_the_last_one_ended():
    with pytest.raises(ValueError, match="begins at entry 3, not at 1"):
        LogOnlyStateMachine().apply(batch(3, [payload(1)]))


def test_the_number_of_remembered_keys_is_limited(monkeypatch):
    monkeypatch.setattr(state_machine, "REMEMBERED_KEYS", 10)
    machine = LogOnlyStateMachine()
    for sequence in range(1, 101):
        machine.apply(batch(sequence, [payload(sequence)]))
        assert len(machine._recent) + len(machine._older) <= 20
    assert machine.apply(batch(101, [payload(95)]))[0].index == 95
    assert machine.apply(batch(102, [payload(1)]))[0].index == 102
