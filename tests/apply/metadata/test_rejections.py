"""Apply records each write set that took no effect, however it batches the entries (rule: rejected entries)."""

from contextlib import closing

import pytest
from django.db import connection

from raftlog.apply.metadata import rejections
from raftlog.apply.metadata.rejections import read_rejections
from raftlog.apply.transactions.write_set import CallGroup
from raftlog.raft.consensus.entries import TRANSACTION
from tests.apply.log import LogWriter, apply_all, inserting, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item


@pytest.mark.parametrize("sizes", [(), (1,) * 9])
def test_each_rejection_has_its_reason_and_only_those_of_transactions_expire(database, sizes, monkeypatch):
    log = opened()
    log.raw(log.add_item("nail"))
    log.add(inserting(Item(pk=1, name="screw"), group=CallGroup(2, [])))
    log.raw(LogWriter(b"u" * 16).add_item("bolt"))
    log.raw(log.payload(TRANSACTION, b"\xc1"))
    log.add_item("nut")
    with closing(new_machine()) as machine:
        apply_all(machine, log.payloads, sizes)
        found = read_rejections(connection, 1, 99)
        assert found.applied_index == 9
        assert found.reasons == {5: "duplicate", 6: "stale group", 7: "session refused", 8: "refused"}
        assert read_rejections(connection, 1, 7, only_calls=True).reasons == {6: "stale group"}

        monkeypatch.setattr(rejections, "KEPT_ENTRIES", 3)
        apply_all(machine, [log.payloads[-1]])
        found = read_rejections(connection, 1, 99)
    assert sorted(found.reasons) == [6, 7, 8, 10]
    assert [found.covers(index, has_calls=False) for index in (6, 7, 10, 11)] == [False, True, True, False]
    assert found.covers(1, has_calls=True)
