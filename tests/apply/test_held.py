"""An entry that this database refuses is held: it waits until the majority's result is known."""

import threading

import pytest
from django.db import connection

from raftlog.apply.metadata.tables import read_diverged
from raftlog.apply.transactions.results import ApplyStatus, Unexplained, decode_apply_result
from raftlog.apply.transactions.write_set import Inserts, Updates
from raftlog.exceptions.apply import ApplyStopped
from tests.apply.log import apply_all, batch
from tests.apply.machines import new_machine
from tests.apply.metadata.item_log import ITEM, OLD, Log, raw
from tests.waiting import wait_until


@pytest.fixture
def held(replicated_sqlite):
    """A thread applies entry 5, which updates a row that was edited by hand before."""
    with replicated_sqlite():
        machine, log = new_machine("default"), Log()
        machine.watch.is_compared = True
        log.transaction(Inserts(0, [[1, "a", 1], [2, "b", 2]]), base=3)
        log.transaction(Updates(0, [2], [[1, OLD, 7]]), base=4)
        apply_all(machine, log.writer.payloads[:4])
        machine.close()  # only this thread can use the connection
        other = raw()
        other.execute(f"UPDATE {ITEM} SET stock = 5 WHERE id = 1")
        other.close()
        yield Held(machine, log.writer.payloads[4:])


class Held:
    """A thread that applies these payloads. It waits as soon as entry 5 is held."""

    def __init__(self, machine, payloads):
        self.machine = machine
        self.outcomes, self.error = [], None  # of apply(): the thread sets them, and the test reads them after join()
        self.thread = threading.Thread(target=self._apply, args=(payloads,))
        self.thread.start()
        assert wait_until(lambda: machine.watch.held).index == 5

    def _apply(self, payloads):
        try:
            self.outcomes = self.machine.apply(batch(payloads, 5))
        except ApplyStopped as error:
            self.error = error
        finally:
            self.machine.close()

    def join(self):
        self.thread.join(10)
        assert not self.thread.is_alive()


def test_a_refused_entry_is_a_conflict_if_the_majority_refused_it_too(held):
    watch = held.machine.watch
    assert (watch.held.cause.table, watch.held.cause.key) == (ITEM, (1,))
    tentative = watch.value_at(5)
    assert held.machine.last_applied == 4
    assert not held.machine.healthy
    watch.accept(5)
    held.join()
    assert decode_apply_result(held.outcomes[0].result).kind is ApplyStatus.CONFLICT
    assert watch.value_at(5) == tentative == watch.history.value_at(5)
    assert watch.held is None
    assert held.machine.healthy


def test_a_node_that_has_diverged_applies_nothing_more(held):
    held.machine.watch.diverge(held.machine.watch.history, "as the test says")
    assert wait_until(lambda: read_diverged(connection)) == "as the test says"
    assert held.machine.last_applied == 4
    held.machine.stop()
    held.join()
    assert str(held.error) == "as the test says"
    assert new_machine("default").watch.diverged == "as the test says"


def test_a_node_that_stops_has_not_applied_the_held_entry(held):
    held.machine.stop()
    held.join()
    assert "entry 5 was held" in str(held.error)
    assert held.machine.last_applied == 4


def test_another_connections_commit_is_noticed(replicated_sqlite):
    with replicated_sqlite():
        machine, log = new_machine("default"), Log()
        log.transaction(Inserts(0, [[1, "a", 1]]), base=3)
        apply_all(machine, log.writer.payloads)
        machine.notice_other_writers()  # the first check on a connection has nothing to compare with
        before = machine.watch.changes
        machine.notice_other_writers()
        assert machine.watch.changes == before
        other = raw()
        other.execute(f"UPDATE {ITEM} SET stock = 5 WHERE id = 1")
        other.close()
        machine.notice_other_writers()
        assert machine.watch.changes == before + 1
        assert machine.watch.take_changed_at() == 4
        machine.close()


@pytest.mark.parametrize("is_replayed", [True, False])
def test_a_single_voter_holds_another_result_only_while_it_replays(replicated_sqlite, monkeypatch, is_replayed):
    def accept(held):
        seen.append((held.index, held.has_failed, machine.last_applied))
        machine.watch.accept(held.index)

    with replicated_sqlite():
        machine, log, seen = new_machine("default"), Log(), []
        log.transaction(Inserts(0, [[1, "a", 1]]), base=3)
        apply_all(machine, log.writer.payloads[:3])
        machine.watch.is_compared, machine.watch.hold = True, accept
        machine.watch.is_replayed = lambda index: is_replayed
        cause = Unexplained(ITEM, None, "the rows differ", is_refusal=True)
        monkeypatch.setattr("raftlog.backends.sqlite3.apply.entry.TransactionEntry.other_result", lambda self: cause)
        apply_all(machine, log.writer.payloads[3:])
        machine.close()
    assert (seen, machine.last_applied) == ([(4, False, 3)] * is_replayed, 4)
