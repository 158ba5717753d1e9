"""Apply waits while the database is unavailable. Then it applies each entry once."""

import sqlite3
import threading

import pytest
from django.db import connection, connections

from raftlog.apply import batch as run_module
from raftlog.apply import state_machine as apply_module
from raftlog.backends.sqlite3 import base
from raftlog.exceptions.apply import ApplyStopped
from raftlog.raft.server.ports import APPLIED
from tests.apply.faults import unavailable
from tests.apply.log import apply_all, dump, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item


class Failing:
    """Raises at the given calls, and passes the others on."""

    def __init__(self, real, error, times=1, after=False):
        self.real, self.error, self.times, self.after = real, error, times, after

    def __call__(self, *args, **kwargs):
        if self.times:
            self.times -= 1
            if self.after:
                self.real(*args, **kwargs)
            raise self.error
        return self.real(*args, **kwargs)


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(apply_module, "FIRST_RETRY", 0.001)


def test_an_infrastructure_failure_is_retried_and_changes_nothing(sqlite, monkeypatch):
    """After the rollback neither rows nor sessions show the attempt. Then each entry is applied once."""
    machine = new_machine("default")
    log = opened()
    log.add_item("nail")
    log.add_item("screw")
    seen = []
    monkeypatch.setattr(run_module, "write_applied", Failing(run_module.write_applied, unavailable(), times=3))
    monkeypatch.setattr(
        machine._stopping, "wait", lambda delay: seen.append((machine.healthy, machine.last_error, dump()))
    )
    outcomes = apply_all(machine, log.payloads)
    assert [(outcome.status, outcome.index) for outcome in outcomes[1:]] == [(APPLIED, 4), (APPLIED, 5)]
    assert len(seen) == 3
    for healthy, error, content in seen:
        assert not healthy
        assert error == "entries 1-5: OperationalError: disk I/O error"
        assert content["warehouse_item"] == content["raftlog_sessionresult"] == []
    assert machine.healthy
    assert machine.last_error == ""
    assert Item.objects.count() == 2


def test_a_commit_that_went_through_though_it_failed_is_not_repeated(sqlite, monkeypatch):
    machine = new_machine("default")
    log = opened()
    apply_all(machine, log.payloads)
    monkeypatch.setattr(
        connections["default"], "commit", Failing(connections["default"].commit, unavailable("gone"), after=True)
    )
    del log.payloads[:]
    log.add_item("nail")
    screw = log.add_item("screw")
    outcomes = apply_all(machine, [*log.payloads, screw])
    assert [(outcome.status, outcome.index) for outcome in outcomes] == [(APPLIED, 4), (APPLIED, 5), (APPLIED, 5)]
    assert Item.objects.count() == 2
    assert machine.healthy


def test_a_commit_that_did_not_go_through_is_repeated(sqlite, monkeypatch):
    machine = new_machine("default")
    log = opened()
    log.add_item("nail")
    monkeypatch.setattr(connections["default"], "commit", Failing(connections["default"].commit, unavailable("gone")))
    assert apply_all(machine, log.payloads)[1].status == APPLIED


def test_a_locked_database_is_waited_for(sqlite, monkeypatch):
    monkeypatch.setattr(base, "APPLY_BUSY_TIMEOUT_MS", 1)
    machine = new_machine("default")
    log = opened()
    log.add_item("nail")
    holder = sqlite3.connect(connection.settings_dict["NAME"], isolation_level=None)
    holder.execute("PRAGMA journal_mode = WAL")
    holder.execute("BEGIN IMMEDIATE")
    errors = []

    def wait(delay):
        errors.append(machine.last_error)
        if len(errors) == 2:
            holder.execute("ROLLBACK")

    monkeypatch.setattr(machine._stopping, "wait", wait)
    assert apply_all(machine, log.payloads)[1].status == APPLIED
    assert errors == ["entries 1-4: OperationalError: database is locked"] * 2
    holder.close()


def test_stop_ends_the_waiting(sqlite, monkeypatch):
    monkeypatch.setattr(run_module, "write_applied", Failing(run_module.write_applied, unavailable(), times=10**9))
    machine = new_machine("default")
    raised = []

    def run():
        try:
            apply_all(machine, opened().payloads)
        except ApplyStopped as error:
            raised.append(str(error))
        finally:
            machine.close()

    thread = threading.Thread(target=run)
    thread.start()
    machine.stop()
    thread.join(10)
    assert raised == ["stopped while the database was unavailable; entries 1-3: OperationalError: disk I/O error"]
