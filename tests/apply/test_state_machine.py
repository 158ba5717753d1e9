"""A batch is one transaction with the applied index inside. A node stops at an entry that it cannot apply."""

import threading

import pytest
from django.db import connection

from raftlog.apply.metadata.sessions import read_sessions
from raftlog.exceptions.apply import ApplyStopped
from raftlog.raft.consensus.entries import HEADER_BYTES, NO_OP_PAYLOAD, TRANSACTION, client_payload, proposal_key
from raftlog.raft.server.ports import APPLIED, FAILED, UNKNOWN
from tests.apply.log import CLUSTER, SESSION, apply_all, batch, configuration, dump, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item

# A transaction in a format that only a newer release reads.
NEWER = client_payload(kind=TRANSACTION, session=SESSION, sequence=9, acknowledged_below=0, body=b"\x91\x02")


def test_entries_are_applied_once_over_a_restart(sqlite):
    """A repeat gets the recorded answer in the same batch, in a later one, and in another process."""
    log = opened()
    log.add_item("nail")
    screw = log.add_item("screw")
    log.raw(screw)
    fails = log.add_item("nail")
    first = apply_all(new_machine("default"), log.payloads)
    assert [outcome.status for outcome in first[1:]] == [APPLIED, APPLIED, APPLIED, FAILED]
    before = dump()["warehouse_item"]

    again = new_machine("default")
    assert again.last_applied == 7
    repeats = again.apply(batch([screw, fails, screw], 8, term=2))
    assert repeats == [first[2], first[4], first[2]]
    assert [outcome.index for outcome in repeats] == [5, 7, 5]
    assert dump()["warehouse_item"] == before
    assert again.position() == (CLUSTER, 10, 2)


def test_an_entry_of_an_unknown_session_is_refused(database):
    machine = new_machine("default")
    log = opened()
    log.session = b"x" * 16
    log.add_item("nail")
    (outcome,) = apply_all(machine, log.payloads)[1:]
    assert value_or_failure(outcome)[:2] == ("refused", "SessionExpired")
    assert not Item.objects.exists()


def test_a_batch_must_begin_where_the_last_one_ended(sqlite):
    machine = new_machine("default")
    with pytest.raises(ValueError, match="starts at entry 2, but the last applied entry is 0"):
        machine.apply(batch([NO_OP_PAYLOAD], 2))


# Entries that a node cannot apply


def stopped_at(machine, payloads, match):
    with pytest.raises(ApplyStopped, match=match):
        apply_all(machine, payloads)
    assert not machine.healthy
    assert machine.last_error


@pytest.mark.parametrize("sizes", [(), (4, 1), (5,)])
def test_an_unknown_entry_stops_apply_with_all_before_it_applied_and_its_session_untouched(sqlite, sizes):
    """The databases of two nodes at one index are equal, even if one of them stopped there."""
    machine, log = new_machine("default"), opened()
    log.add_item("nail")
    log.raw(log.payload(TRANSACTION, NEWER[HEADER_BYTES:], acknowledged_below=2))
    log.add_item("after")
    with pytest.raises(ApplyStopped, match="entry 5: "):
        apply_all(machine, log.payloads, sizes)
    assert machine.last_applied == 4
    assert list(Item.objects.values_list("name", flat=True)) == ["nail"]
    with read_sessions(connection) as sessions:
        assert sessions.find(SESSION).acknowledged_below == 0


def test_a_node_that_meets_an_unknown_entry_applies_nothing_until_it_is_stopped(sqlite):
    """The process keeps running: it votes, keeps the log, and reports the entry that it cannot apply."""
    machine = new_machine("default")
    was_reported = threading.Event()
    reports = []

    def on_unknown_entry(problem):
        reports.append(problem)
        was_reported.set()

    machine.on_unknown_entry = on_unknown_entry
    log = opened()
    log.raw(NEWER)
    raised = []

    def body():
        try:
            apply_all(machine, log.payloads)
        except ApplyStopped as stopped:
            raised.append(stopped)
        finally:
            machine.close()

    thread = threading.Thread(target=body)
    thread.start()
    assert was_reported.wait(60)
    assert "entry 4: " in reports[0].text
    assert (machine.problem, machine.problem.code) == (reports[0], "unknown_entry")
    assert not raised
    machine.stop()
    thread.join(60)
    assert [str(stopped) for stopped in raised] == [reports[0].text]
    assert machine.last_applied == 3


@pytest.mark.parametrize(
    ("payload", "match"),
    [
        (NEWER, "entry 4: "),
        (configuration("d" * 32), f"entry 4 belongs to cluster {'d' * 32}, but the database to {CLUSTER}"),
    ],
    ids=["format", "cluster"],
)
def test_an_entry_of_a_newer_release_or_another_cluster_stops_apply(sqlite, payload, match):
    machine = new_machine("default")
    stopped_at(machine, [*opened().payloads, payload], match)
    assert machine.last_applied == 3


def test_a_database_that_something_else_moved_stops_apply(database):
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    with connection.cursor() as cursor:
        cursor.execute("UPDATE raftlog_appliedindex SET applied_index = 2")
    stopped_at(machine, [NO_OP_PAYLOAD], "the applied index in the database is not 3")


def test_a_proposal_whose_session_a_snapshot_lacks_has_an_unknown_outcome(database):
    """The snapshot may hold its effects. After a refusal, its caller would propose it again under a new session."""
    machine = new_machine("default")
    apply_all(machine, opened().payloads)
    waiting, opening, gone = proposal_key(SESSION, 1), proposal_key(b"g" * 16, 0), proposal_key(b"g" * 16, 1)
    assert [(each.key, each.status) for each in machine.outcomes([waiting, opening, gone])] == [(gone, UNKNOWN)]
