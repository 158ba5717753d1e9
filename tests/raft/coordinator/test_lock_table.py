"""The leader's table with the cluster's write lock, in virtual time."""

import pytest
from msgspec.structs import replace

from raftlog.raft.consensus.entries import CHECKSUM, COMMAND, OPEN_SESSION, SCHEMA, TRANSACTION
from raftlog.raft.coordinator.lock_table import HOLD_LIMIT, LEASE, RECONNECT_WITHIN, LockTable
from tests.raft.coordinator.claims import MINE, OTHERS, claim, payload, report


def holder_of(table):
    return table.holder and table.holder.claim.key


def held(**kind):
    table = LockTable()
    report(table, "b", claim(MINE, **kind))
    assert table.grant(7, 0.0).index == 7
    return table


def test_the_lock_is_granted_in_the_order_of_the_first_reports():
    table = held()
    report(table, "c", claim(OTHERS, 1))
    report(table, "b", claim(MINE), claim(MINE, 2))
    report(table, "c", claim(OTHERS, 2), claim(OTHERS, 1))
    assert table.grant(8, 0.0) is None
    order = []
    for entry in (payload(MINE), payload(OTHERS, 1), payload(MINE, 2)):
        table.appended([entry])
        order.append(table.grant(8, 0.0).claim)
    assert order == [claim(OTHERS, 1), claim(MINE, 2), claim(OTHERS, 2)]


@pytest.mark.parametrize(
    ("kind", "of_others", "of_its_process"),
    [
        ({}, {TRANSACTION, SCHEMA, COMMAND}, {TRANSACTION, SCHEMA, COMMAND}),
        ({"is_schema_lock": True}, {TRANSACTION, SCHEMA, COMMAND}, set()),
    ],
)
def test_what_a_lock_holds_back(kind, of_others, of_its_process):
    table, kinds = held(**kind), (TRANSACTION, SCHEMA, COMMAND, CHECKSUM, OPEN_SESSION)
    assert {each for each in kinds if table.holds_back(payload(OTHERS, 1, each))} == of_others
    assert {each for each in kinds if table.holds_back(payload(MINE, 2, each))} == of_its_process
    assert not table.holds_back(payload(MINE))


def test_a_lock_lasts_as_long_as_it_is_reported_however_long_others_wait():
    table = held()
    for now in range(3600):
        report(table, "b", claim(MINE, granted_at=7), now=now)
        report(table, "c", claim(OTHERS), now=now)
        table.expire(now)
        assert table.grant(7, now) is None
    assert table.holder.describe(3599) == "program m (node b) has held the write lock for 3599.0 s"


def test_a_claim_that_is_still_reported_after_its_entry_is_not_a_new_one():
    table = held()
    table.appended([payload(MINE)])
    report(table, "b", claim(MINE))
    report(table, "b", claim(MINE, granted_at=7))
    assert not table.requests


def test_a_lock_ends_when_its_node_leaves_it_out_is_silent_or_stays_disconnected():
    table = held()
    report(table, "c")
    assert table.holder
    report(table, "b")
    assert not table.requests
    for disconnects, lasts in ((False, LEASE), (True, RECONNECT_WITHIN)):
        table = held()
        if disconnects:
            table.node_lost("b", 0.0)
        assert table.deadline == lasts
        table.expire(lasts - 0.01)
        assert table.holder
        table.expire(lasts)
        assert not table.requests


def test_a_waiting_claim_ends_with_its_reports_or_its_node():
    table = held()
    report(table, "c", claim(OTHERS, 1))
    report(table, "d", claim(OTHERS, 2), now=1.0)
    table.node_lost("d", 1.0)
    table.expire(LEASE)
    assert not table.requests


def test_a_lapsed_lock_resumes_only_if_nobody_has_held_it_or_written_since():
    table, again = held(), claim(MINE, granted_at=7)
    table.expire(LEASE)
    report(table, "b", again, is_intact=False)
    assert not table.requests
    report(table, "b", again)
    assert holder_of(table) == again.key
    table.expire(LEASE)
    report(table, "c", claim(OTHERS))
    table.grant(7, 0.0)
    report(table, "c")
    report(table, "b", again)
    assert not table.requests


@pytest.mark.parametrize("silent", [False, True])
def test_a_new_leader_waits_for_every_report_so_that_the_holder_keeps_its_lock(silent):
    table = LockTable()
    table.start_over(["b", "c"], 0.25)
    report(table, "c", claim(OTHERS))
    assert table.grant(8, 0.1) is None
    assert table.holds_back(payload(OTHERS, 2))
    assert table.deadline == 0.25
    if silent:
        table.expire(0.25)
    else:
        report(table, "b", claim(MINE, granted_at=7))
    table.grant(8, 0.25)
    assert holder_of(table) == claim(OTHERS if silent else MINE).key


def test_held_payloads_are_released_in_order_or_refused_after_the_limit():
    table = held()
    for number in (1, 2, 3):
        table.hold([payload(OTHERS, number)], "c", number, number / 10)
    assert table.take_released() is None
    assert table.deadline == 0.1 + HOLD_LIMIT
    assert [each.request_id for each in table.expire(0.1 + HOLD_LIMIT)] == [1]
    table.appended([payload(MINE)])
    assert [each.request_id for each in iter(table.take_released, None)] == [2, 3]


def test_the_number_and_the_bytes_of_held_payloads_are_limited(monkeypatch):
    table, entry = held(), payload(OTHERS)
    table.hold([entry], "c", 1, 0.0)
    for name, limit in (("MAX_HELD", 2), ("MAX_HELD_BYTES", 2 * len(entry))):
        with monkeypatch.context() as patch:
            patch.setattr(f"raftlog.raft.coordinator.lock_table.{name}", limit)
            assert table.has_room([entry])
            assert not table.has_room([entry, entry])


def test_a_claim_that_is_sent_late_keeps_its_place():
    table = held()
    report(table, "c", claim(OTHERS, 1), now=1.0)
    report(table, "c", claim(OTHERS, 1), claim(OTHERS, 2), now=2.0)
    report(table, "b", claim(MINE), claim(MINE, 2, waited=1.0), now=2.5)
    assert table.grant(8, 2.5) is None
    assert [each.claim.key for each in table.waiting] == [
        claim(*each).key for each in ((OTHERS, 1), (MINE, 2), (OTHERS, 2))
    ]


def test_the_lock_of_a_node_that_has_died_passes_on_within_a_second():
    table = held()
    report(table, "b", claim(MINE), claim(MINE, 2))
    report(table, "c", claim(OTHERS, 1))
    table.grant(7, 0.0)
    table.node_lost("b", 0.0)
    table.expire(0.75)  # the rest of the second is for the next holder's commit
    assert table.grant(7, 0.75).node_id == "c"


@pytest.mark.parametrize(("group_time", "expected"), [(0.01, "CwCwCwCw"), (0.25, "CwwwCwww"), (3.0, "CwwwwwwC")])
def test_the_command_worker_overtakes_writers_for_a_bounded_share_of_the_time(group_time, expected):
    table, now, order = LockTable(), 0.0, ""
    for sequence in range(1, 7):
        report(table, f"writer {sequence}", claim(OTHERS, sequence))
    for _ in expected:
        for_commands = replace(claim(MINE, 1 + order.count("C")), is_for_commands=True)
        table.update("a", [for_commands], lambda claim: True, now)
        holder = table.grant(7, now)
        order += "C" if holder.claim.is_for_commands else "w"
        now += group_time if holder.claim.is_for_commands else 0.4
        report(table, holder.node_id)
    assert order == expected
