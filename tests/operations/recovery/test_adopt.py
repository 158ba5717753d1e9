"""A stock database becomes the first state of a cluster, and a stock database again."""

import sqlite3
import uuid
from contextlib import closing

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.test import override_settings

from raftlog import conf
from raftlog.apply.metadata.changes import read_feed
from raftlog.apply.metadata.position import check_position
from raftlog.apply.metadata.positions import read_positions
from raftlog.client.node_log import log_replaced
from raftlog.client.transaction_log import InlineLog
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.exceptions.storage import IdentityMismatch, RecoveryError
from raftlog.management.raft import init
from raftlog.models import ScheduledCall
from raftlog.node.node import Node
from raftlog.operations.recovery import adopt as adopting
from raftlog.operations.recovery.adopt import adopt, earlier_log, leave
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.log.storage import open_storage
from raftlog.snapshots.unreplicated import inspect_database, refuse_unreplicated
from raftlog.utils.staleness import local_reads
from tests.apply.conftest import default_database, make_tables
from tests.apply.log import batch, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.backends import postgresql
from tests.management.running import raft
from tests.marks import ENGINES


@pytest.fixture
def settings(tmp_path):
    return conf.load_settings({"CLUSTER": "shop", "NODE_ID": "a", "DATA_DIR": tmp_path / "raft"})


@pytest.fixture(params=ENGINES)
def databases(request, tmp_path, django_db_blocker):
    """(settings with Django's ENGINE, settings with raftlog's). The database has two items with a gap in their keys."""
    if request.param == "sqlite3":
        stock = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
        ours = {**stock, "ENGINE": "raftlog.backends.sqlite3"}
    else:
        ours = postgresql.settings(0)
        stock = {**ours, "ENGINE": "django.db.backends.postgresql"}
    with django_db_blocker.unblock():
        with default_database(stock):
            make_tables()
            for name in ("one", "two", "three"):
                Item.objects.create(name=name)
            Item.objects.filter(name="three").delete()
        yield stock, ours


def opened_node(settings):
    storage = open_storage(settings.data_dir, node_id="a", cluster="shop")
    try:
        log, machine = load_raft_log(storage.log), new_machine("default")
        check_position(machine, log, storage.metadata.cluster_id)
        return log, machine, storage.hard_state.load()
    finally:
        storage.close()


def test_an_adopted_database_is_the_state_at_entry_one(databases, settings):
    stock, ours = databases
    with default_database(ours):
        assert earlier_log(settings, 0) == ""
        configuration = adopt(settings)
        assert earlier_log(settings, 1) == ""  # a repeated command changes nothing
        log, machine, hard_state = opened_node(settings)
        assert (log.base.index, log.last_index, log.configuration) == (1, 1, (1, configuration))
        assert hard_state == HardState(current_term=1, voted_for="")
        assert machine.position() == (configuration.cluster_id, 1, 1)
        writer = opened()
        writer.payloads.clear()
        writer.open()
        writer.add_item("four")
        machine.apply(batch(writer.payloads, 2))
        machine.close()
        with local_reads():  # no node runs
            assert sorted(Item.objects.values_list("name", flat=True)) == ["four", "one", "two"]
        connection.close()
        assert "up to entry 1" in earlier_log(settings, 4)
        with pytest.raises(RecoveryError, match="is already replicated"):
            adopt(settings)
        assert any("tables were removed" in text for text in leave(settings, "before"))
    assert not settings.data_dir.exists()
    with default_database(stock):
        tables = connection.introspection.table_names()
        assert [name for name in tables if name.startswith("raftlog")] == []
        assert not MigrationRecorder(connection).migration_qs.filter(app__startswith="raftlog").exists()
        Item.objects.create(name="five")
        Item.objects.filter(name="one").update(stock=7)
        assert sorted(Item.objects.values_list("name", flat=True)) == ["five", "four", "one", "two"]
    with default_database(ours):
        assert adopt(settings).cluster_id != configuration.cluster_id
        assert "raftlog_idempotencykey" in [table for _, table in inspect_database("default").tables]
        connection.close()


def test_the_change_feed_does_not_claim_to_have_the_adopted_rows(databases, settings):
    """A reader that starts with `since=0` must get a reset, or its search index would lack these rows."""
    _, ours = databases
    with default_database(ours):
        adopt(settings)
        with local_reads():  # no node runs
            stretch = read_feed(connection, after=0, limit=1)
            assert 0 < stretch.began_after == stretch.applied_index
        connection.close()


@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_positions_of_a_lost_log_are_not_those_of_the_new_one(databases, settings, monkeypatch, is_earlier_release):
    """The readers of a cluster that an earlier release has adopted have saved its plain indexes."""
    if is_earlier_release:
        monkeypatch.setattr("raftlog.operations.recovery.adopt.new_cluster_id", lambda drill: uuid.uuid4().hex)
    _, ours = databases
    with default_database(ours):
        adopt(settings)
        with local_reads():
            stretch = read_feed(connection, after=30, limit=1)
            positions = read_positions(connection, stretch.cluster_id)
        connection.close()
    assert positions.of_index(1) == stretch.applied_index
    assert positions.index_of(0) == 0
    assert (positions.index_of(30), stretch.began_after > 30) == ((30, False) if is_earlier_release else (None, True))


@pytest.fixture
def with_a_scheduled_call(databases, settings):
    """This host is the only member of a cluster, in which a call waits for its time."""
    stock, ours = databases
    with default_database(stock):
        call_command("migrate", "raftlog", verbosity=0, skip_checks=True)
        ScheduledCall.objects.create(command="shop.remind", body=b"", run_after=2**60)
    keys = {"CLUSTER": "shop", "NODE_ID": "a", "DATA_DIR": settings.data_dir}
    with default_database(ours), override_settings(RAFTLOG=keys):
        adopt(settings)
        yield


@pytest.mark.slow
def test_leaving_deletes_scheduled_calls_only_with_their_number(with_a_scheduled_call):
    with pytest.raises(CommandError, match=r"1 scheduled call, .* Nothing was changed.* --move-aside 1$"):
        raft("leave", "--noinput")
    assert inspect_database("default").applied_index == 1
    raft("leave", "--move-aside", "1")
    assert inspect_database("default").applied_index == 0


@pytest.mark.slow
def test_the_advice_for_the_damaged_log_of_the_only_host_keeps_scheduled_calls(with_a_scheduled_call, settings):
    for segment in settings.data_dir.glob("*.segment"):
        segment.unlink()
    _, advice = raft("repair", "--json")
    assert "raft init --adopt" in advice
    assert "raft leave" not in advice
    raft("init", "--adopt", "--noinput")
    assert raft("check-integrity")[0] == 0
    with local_reads():
        assert ScheduledCall.objects.count() == 1


def test_the_steps_after_adoption_collect_the_static_files_on_each_host(tmp_path, monkeypatch):
    monkeypatch.setattr(init.apps, "is_installed", lambda name: True)
    members = {"a": "ws://127.0.0.1:1", "b": "ws://127.0.0.1:2"}
    settings = conf.load_settings({"NODE_ID": "a", "MEMBERS": members, "DATA_DIR": tmp_path})
    with override_settings(STATIC_ROOT=tmp_path / "static"):
        steps = init.next_steps(settings)
    assert [step["on"] for step in steps if "collectstatic" in step["run"]] == ["a", "b"]


def test_an_interrupted_adoption_can_be_repeated(databases, settings, monkeypatch):
    _, ours = databases

    def fails(*arguments):
        raise OSError("the power went")

    with default_database(ours):
        for broken in ("_apply_first_entry", "_begin_log"):
            with monkeypatch.context() as patched:
                patched.setattr(adopting, broken, fails)
                with pytest.raises(OSError, match="the power went"):
                    adopt(settings)
        with pytest.raises(IdentityMismatch):
            opened_node(settings)
        connection.close()
        configuration = adopt(settings)
        assert opened_node(settings)[0].configuration == (1, configuration)
        connection.close()


def test_a_directory_or_a_database_of_a_cluster_is_refused(databases, settings, tmp_path):
    _, ours = databases
    storage = open_storage(settings.data_dir, node_id="a", cluster="shop", new_incarnation="a" * 32)
    storage.log.append(EntryBatch(1, [Run(count=1, term=1, log_time=1)], [b"\0"]))
    storage.log.sync()
    storage.close()
    with default_database(ours), pytest.raises(RecoveryError, match="already has a log, up to entry 1"):
        adopt(settings)


@pytest.mark.postgresql
def test_a_database_with_an_unlogged_table_is_not_adopted(settings, django_db_blocker):
    database = postgresql.settings(0, "CREATE UNLOGGED TABLE visits (id int)")
    with django_db_blocker.unblock(), default_database(database):
        with pytest.raises(DatabaseNotAdopted):
            refuse_unreplicated(settings)
        with pytest.raises(RecoveryError, match=r"cannot replicate visits, .* SET LOGGED"):
            init.prepare(settings, {}, None)


def test_a_missing_sqlite_file_has_no_tables_and_is_not_made(tmp_path, settings, django_db_blocker):
    path = tmp_path / "missing.sqlite3"
    with django_db_blocker.unblock(), default_database({"ENGINE": "django.db.backends.sqlite3", "NAME": str(path)}):
        assert inspect_database("default").tables == []
        with pytest.raises(
            RecoveryError, match=r"For a new project, .*`manage.py raft run`, then run `manage.py migrate`"
        ):
            init.prepare(settings, {}, None)
        assert not path.exists()
        sqlite3.connect(path).close()
        assert inspect_database("default").tables == []


def test_a_node_does_not_begin_on_a_database_that_no_log_holds(databases, settings):
    """Rule: unreplicated rows. Nothing is written: neither directory, nor raftlog's tables, nor SQLite's journal
    mode."""
    stock, ours = databases
    with default_database(ours):
        for _ in range(2):
            with pytest.raises(DatabaseNotAdopted, match=r"with 2 rows\).* raft init --adopt$"):
                Node(settings).start()
        assert not settings.data_dir.exists()
    with default_database(stock), connection.cursor() as cursor:
        assert not [name for name in connection.introspection.table_names() if name.startswith("raftlog")]
        if connection.vendor == "sqlite":
            assert cursor.execute("PRAGMA journal_mode").fetchone() == ("delete",)


def test_a_node_does_not_replace_a_database_that_its_log_never_held(databases, settings):
    """The node began with an empty database. Somebody has since replaced that by a database with data."""
    _, ours = databases
    storage = open_storage(settings.data_dir, node_id="a", cluster="shop", new_incarnation="a" * 32)
    storage.log.append(EntryBatch(1, [Run(count=1, term=1, log_time=1)], [b"\0"]))
    storage.log.sync()
    storage.close()
    with default_database(ours):
        with pytest.raises(DatabaseNotAdopted, match=r"with 2 rows\).*raft repair --database.* raft init --adopt$"):
            Node(settings).start()
        with local_reads():
            assert Item.objects.count() == 2
        assert inspect_database("default").applied_index == 0


def test_a_database_that_had_our_engine_without_a_node_begins_without_row_versions(databases, settings):
    """Else each transaction that reads the table would conflict, until the log has passed the old versions."""
    with default_database(databases[1]), log_replaced("default", InlineLog()):
        for stock in range(1, 5):
            Item.objects.update(stock=stock)
        adopt(settings)
        with closing(connection.table_reader()) as reader, reader.snapshot() as snapshot:
            key = snapshot.key_of("warehouse_item", snapshot.images("warehouse_item", None, None, 1)[0])
            assert snapshot.last_written("warehouse_item", key) == 0
