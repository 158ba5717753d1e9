"""On PostgreSQL an entry does the same in every batch."""

from contextlib import closing
from itertools import takewhile

import pytest

from raftlog.apply.transactions.write_set import FORMAT, Notifications, WriteSet, encode_write_set
from raftlog.raft.consensus.entries import TRANSACTION, client_payload
from raftlog.raft.server.ports import APPLIED
from tests.apply.databases import FIRST, replicated
from tests.apply.log import SESSION, apply_all, opened
from tests.apply.machines import new_machine

pytestmark = pytest.mark.postgresql


@pytest.fixture(autouse=True)
def unblocked(django_db_blocker):
    with django_db_blocker.unblock():
        yield


@pytest.fixture
def log():
    made = opened()
    made.payloads += made.payloads[1:2] * (FIRST - 4)
    return made


def applied(log, sizes=()):
    with closing(new_machine()) as machine:
        machine.stop()  # so an error of the database is raised, and not waited out
        return apply_all(machine, log.payloads, sizes)


def test_equal_notifications_of_different_entries_are_not_merged(tmp_path, log):
    with replicated("postgresql", tmp_path) as other:
        other.execute("LISTEN work")
        for number, payloads in enumerate(["ab", "c", "bd"], 1):
            write_set = WriteSet(FORMAT, 0, 0, [], [Notifications([("work", each) for each in payloads])], [], [])
            log.raw(client_payload(TRANSACTION, SESSION, number, 0, encode_write_set(write_set)))
        assert {outcome.status for outcome in applied(log, [FIRST + 2])} == {APPLIED}
        other.execute("NOTIFY work, '.'")
        with closing(other.notifies(timeout=60)) as received:
            assert "".join(takewhile(".".__ne__, (each.payload for each in received))) == "abcbd"
