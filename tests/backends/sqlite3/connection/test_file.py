"""Only the node makes the database file, and an open connection notices when the file is replaced."""

import os
import shutil
import sqlite3

import pytest
from django.db import OperationalError, connections, transaction

from raftlog import checks
from raftlog.client import propose
from raftlog.client.node_log import NodeLog, use_log
from raftlog.exceptions import apply as apply_errors
from raftlog.exceptions.database import DatabaseMissing, DatabaseReplaced
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.server.ports import Proposer
from tests.apply.conftest import default_database
from tests.apply.log import batch, configuration
from tests.apply.machines import new_machine
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA
from tests.backends.sqlite3.files import replace


@pytest.fixture
def path(tmp_path):
    return tmp_path / "db.sqlite3"


@pytest.fixture
def unmade(path, django_db_blocker):
    """The project's database, before the node has made its file."""
    with django_db_blocker.unblock(), default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(path)}):
        use_log("default", NodeLog())
        yield connections["default"]
        connections["default"].close()


@pytest.fixture
def machine(unmade):
    machine = new_machine("default")
    yield machine
    machine.close()


@pytest.fixture
def host(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 1)
        host = cluster.hosts[0]
        with host.connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        host.run("INSERT INTO worded VALUES ('old', 1)")
        host.path = tmp_path / "0.sqlite3"
        yield host
        cluster.close()


# Django asks these questions only on the way to a query.
ASKED_WITH_A_QUERY = {"max_query_params"}


def test_what_the_backend_can_do_is_told_before_there_is_a_database(path, unmade):
    """System checks ask for features before the node has made the file, and must not open it."""
    for name in set(dir(unmade.features)) - ASKED_WITH_A_QUERY:
        getattr(unmade.features, name)
    assert unmade.features.supports_json_field
    assert checks.check_schema(None, databases=["default"]) == []
    assert not path.exists()


def delete(path):
    os.unlink(path)


def rename(path):
    shutil.move(path, path.with_suffix(".moved"))


def test_an_idle_connection_switches_to_the_file_that_replaced_its_own(host):
    assert host.run("SELECT word FROM worded") == [("old",)]
    replace(host.path)
    assert host.run("SELECT word FROM worded") == [("new",)]
    with transaction.atomic(using=host.name):
        assert host.run("SELECT word FROM worded") == [("new",)]


@pytest.mark.parametrize("change", [replace, delete, rename])
@pytest.mark.parametrize("moment", ["before its first statement", "after reading", "before its commit"])
def test_a_transaction_over_a_file_that_changed_is_refused(host, change, moment):
    entries = len(host.cluster.entries)
    told = r"0\.sqlite3 was (removed|replaced)"
    with pytest.raises(DatabaseReplaced, match=told), transaction.atomic(host.name):  # noqa: PT012 (one block)
        if moment == "after reading":
            host.run("SELECT word FROM worded")
        if moment == "before its commit":
            host.run("INSERT INTO worded VALUES ('more', 2)")
        change(host.path)
        if moment != "before its commit":
            host.run("INSERT INTO worded VALUES ('more', 2)")
    assert len(host.cluster.entries) == entries


@pytest.mark.parametrize("change", [delete, rename])
def test_a_missing_file_is_not_recreated_by_an_application(host, change, monkeypatch):
    def refuse(path):
        raise DatabaseMissing(f"{path}: start the node")

    monkeypatch.setattr(host, "make_database", refuse, raising=False)
    change(host.path)
    for statement in ("SELECT 1", "INSERT INTO worded VALUES ('more', 2)"):
        with pytest.raises(DatabaseMissing, match="start the node"):
            host.run(statement)
    assert not host.path.exists()


def test_the_node_is_asked_for_a_missing_file(host, monkeypatch):
    def make(path):
        shutil.copy(saved, path)

    saved = host.path.with_suffix(".saved")
    with sqlite3.connect(saved) as target:
        host.raw.backup(target)
    target.close()
    monkeypatch.setattr(host, "make_database", make, raising=False)
    delete(host.path)
    assert host.run("SELECT word FROM worded") == [("old",)]


def test_without_a_node_the_error_says_how_to_start_it(tmp_path, monkeypatch):
    class Nowhere(Proposer):
        def propose(self, payloads, timeout, done):
            raise NodeUnavailable("no node runs on this host: manage.py raft run")

    propose.set_proposer_factory(Nowhere)
    try:
        with pytest.raises(OperationalError, match=r"nothing can be read yet.*the\.sqlite3: .*raft run"):
            NodeLog().make_database("the.sqlite3")
    finally:
        propose.set_proposer_factory(None)


@pytest.mark.parametrize("change", [delete, rename])
@pytest.mark.parametrize("is_noticed", ["at an entry", "in passing"])
def test_a_node_whose_file_is_gone_recreates_it_and_continues_from_there(machine, path, change, is_noticed):
    machine.apply(batch([configuration()], 1))
    change(path)
    with pytest.raises(DatabaseReplaced, match="was removed"):
        machine.apply(batch([configuration()], 2)) if is_noticed == "at an entry" else machine.notice_other_writers()
    assert not path.exists()
    machine.reopen()
    assert machine.last_applied == 0
    machine.apply(batch([configuration()], 1))
    machine.apply(batch([configuration()], 2))
    assert machine.last_applied == 2
    assert machine.healthy


def test_a_node_whose_file_was_set_back_continues_from_there(machine, path):
    machine.apply(batch([configuration()], 1))
    older = path.with_suffix(".older")
    shutil.copy(path, older)
    machine.close()  # all of it is in the file now
    shutil.copy(path, older)
    machine.apply(batch([configuration()], 2))
    machine.close()
    os.replace(older, path)
    with pytest.raises(apply_errors.DatabaseReplaced, match=r"is at entry 1 .* this node had applied entry 2"):
        machine.apply(batch([configuration()], 3))
    machine.reopen()
    machine.apply(batch([configuration()], 2))
    assert machine.last_applied == 2


def test_a_database_without_raftlog_s_tables_is_another_one(machine, path):
    machine.apply(batch([configuration()], 1))
    machine.close()
    path.unlink()
    sqlite3.connect(path).close()
    with pytest.raises(apply_errors.DatabaseReplaced, match="no longer contains raftlog's tables"):
        machine.apply(batch([configuration()], 2))
    machine.reopen()
    assert machine.last_applied == 0


def test_a_file_that_is_being_filled_is_opened_by_no_application(machine, path, monkeypatch):
    """The application asks the node for it, as for a missing file, and so waits until the node has filled it."""
    asked = []
    monkeypatch.setattr(NodeLog, "make_database", lambda log, missing: asked.append(missing))

    def connect():
        connections["default"].close()
        connections["default"]._makes_file = False
        connections["default"].ensure_connection()

    connect()
    machine.caught_up()
    connect()
    assert asked == [str(path)]
    path.unlink()
    machine.reopen()
    connect()
    assert asked == [str(path)] * 2
