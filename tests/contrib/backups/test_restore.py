"""`raft restore` makes the first node of a new cluster, from a backup and the entries archived after it."""

import io
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.test import override_settings

from raftlog import conf
from raftlog.apply.metadata.former_clusters import Origin
from raftlog.contrib.backups.discarded_writes import discarded_writes
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.make import back_up_to_file, back_up_to_storage, describe_from_directory, verify_file
from raftlog.contrib.backups.restore import refuse_data, restore
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.contrib.backups.store import BackupStore
from raftlog.exceptions.storage import IdentityMismatch, SnapshotError
from raftlog.operations.recovery.cluster_ids import database_origin
from raftlog.operations.recovery.empty import empty_database, moved_aside
from raftlog.operations.recovery.losses import Loss
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.storage import open_storage
from raftlog.snapshots.file import read_header
from raftlog.snapshots.make import install_snapshot
from raftlog.utils import clock
from tests.apply.log import CLUSTER, START, apply_all, batch, opened
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.backends import postgresql
from tests.contrib.backups.fakes import FakeNode, position, store_backup
from tests.contrib.backups.restored import MEMBERS, start


@pytest.fixture
def settings(tmp_path):
    return conf.load_settings({"CLUSTER": "raftlog", "NODE_ID": "a", "DATA_DIR": tmp_path / "new"})


@pytest.fixture
def backup(replicated, tmp_path):
    """(path, later entries). The backup was made at entry 4, and has one item. The later entries add two more."""
    machine, log = new_machine("default"), opened()
    for name in ("in the backup", "archived", "too late"):
        log.add_item(name)
    apply_all(machine, log.payloads[:4])
    path = tmp_path / "backup"
    header = back_up_to_file(
        "default",
        path,
        lambda index, term: LogBase(
            index=index, term=term, log_time=START, configuration_index=1, configuration=MEMBERS, committed_in=3
        ),
        lambda done, total: None,
    )
    assert (header.index, header.cluster_id) == (4, CLUSTER)
    with pytest.raises(BackupError, match="already exists"):
        back_up_to_file("default", path, lambda index, term: LogBase(), lambda done, total: None)
    apply_all(machine, log.payloads[4:])
    machine.close()
    return path, [batch([payload], 5 + number) for number, payload in enumerate(log.payloads[4:])]


def test_a_restore_ends_at_the_chosen_entry(backup, settings):
    path, entries = backup
    empty_database(settings, "before")
    made = restore(settings, path, lambda: iter(entries[:1]), lambda done, total: None)
    assert made.last_index == 5
    log, hard_state, applied = start(settings)
    assert (log.base.index, log.last_index) == (4, 6)
    assert log.configuration == (6, made.configuration)
    assert list(made.configuration.servers) == ["a"]
    assert made.configuration.recovered_from == CLUSTER
    assert made.configuration.shared_index == 5
    assert made.configuration.changed_at == log.last_log_time  # for the history of the members
    # The backup was known to be committed in term 3, so the new cluster begins in term 4.
    assert hard_state.current_term == log.last_term == 4
    assert applied == (made.configuration.cluster_id, 6, 4)
    assert database_origin(settings, made.configuration.cluster_id) == Origin(6, log.last_log_time, CLUSTER)
    assert sorted(Item.objects.values_list("name", flat=True)) == ["archived", "in the backup"]
    connection.close()


def test_a_backup_that_somebody_else_has_signed_is_refused_before_anything_is_moved_aside(backup, settings):
    path, _ = backup
    names = sorted(Item.objects.values_list("name", flat=True))
    raw = {"CLUSTER": "raftlog", "NODE_ID": "a", "DATA_DIR": settings.data_dir}
    arguments = ["raft", "restore", str(path), "--replace", "--noinput"]
    with override_settings(RAFTLOG=raw | {"SECRET_KEYS": ["another secret than before"]}):
        with pytest.raises(CommandError, match="is not signed with a secret of this cluster"):
            call_command(*arguments)
        assert not settings.data_dir.exists()
        assert sorted(Item.objects.values_list("name", flat=True)) == names
        connection.close()
        call_command(*arguments, "--unsigned", "--move-aside", "3", stdout=io.StringIO())
    assert settings.data_dir.exists()


def test_a_backup_that_cannot_be_loaded_fails_verification_and_replaces_nothing(backup, settings, monkeypatch):
    path, _ = backup
    (settings.data_dir / "old").mkdir(parents=True)

    def fails(*arguments):
        raise SnapshotError("this host cannot load it")

    monkeypatch.setattr("raftlog.backends.sqlite3.snapshot.prepare", fails)
    monkeypatch.setattr("raftlog.backends.postgresql.snapshot.sql_dump._rows", fails)
    with override_settings(RAFTLOG={"CLUSTER": "raftlog", "NODE_ID": "a", "DATA_DIR": settings.data_dir}):
        for arguments in (["backup", "--verify"], ["restore", "--replace", "--noinput", "--move-aside", "3"]):
            with pytest.raises(CommandError, match="this host cannot load it"):
                call_command("raft", *arguments, str(path), stdout=io.StringIO())
    assert Item.objects.count() == 3
    assert (settings.data_dir / "old").exists()
    connection.close()


def test_an_interrupted_restore_keeps_the_node_from_starting(backup, settings, monkeypatch):
    path, _ = backup
    empty_database(settings, "before")

    def fails(*arguments, **keywords):
        raise OSError("the power went")

    with monkeypatch.context() as patched:
        patched.setattr("raftlog.contrib.backups.restore.begin_new_cluster", fails)
        with pytest.raises(OSError, match="the power went"):
            restore(settings, path, lambda: iter(()), lambda done, total: None)
    with pytest.raises(IdentityMismatch, match="was interrupted here"):
        start(settings)
    connection.close()


def test_a_restored_database_that_was_edited_is_not_a_leftover(backup, settings):
    arguments = ["raft", "restore", str(backup[0]), "--noinput"]
    empty_database(settings, "before")
    with override_settings(RAFTLOG={"NODE_ID": "a", "DATA_DIR": settings.data_dir}):
        call_command(*arguments, stdout=io.StringIO())
        if connection.vendor == "sqlite":
            with closing(sqlite3.connect(connection.settings_dict["NAME"])) as raw:
                raw.executescript("UPDATE warehouse_item SET stock = 77")
        else:
            with postgresql.connect(connection.settings_dict) as raw:
                raw.execute("SET raftlog.capture = off; UPDATE warehouse_item SET stock = 77")
        with pytest.raises(CommandError, match="pass --replace"):
            call_command(*arguments)
        with pytest.raises(CommandError, match="pass --move-aside 1"):
            call_command(*arguments, "--replace")


@pytest.fixture
def old_log(backup, settings):
    """The arguments of a restore on a host whose log has two writes after the backup."""
    path, entries = backup
    with closing(open_storage(settings.data_dir, node_id="a", cluster="raftlog", cluster_id=CLUSTER)) as storage:
        storage.log.reset_to(read_header(path).base)
        for each in entries:
            storage.log.append(each)
        storage.log.sync()
    with override_settings(RAFTLOG={"NODE_ID": "a", "DATA_DIR": settings.data_dir}):
        yield ["raft", "restore", str(path), "--replace", "--noinput"]


def test_writes_that_only_the_log_has_are_moved_aside_only_with_their_number(old_log, settings):
    empty_database(settings, "lost")
    with pytest.raises(CommandError, match=r"2 writes in the log, after entry 4, .* pass --move-aside 2"):
        call_command(*old_log, stdout=io.StringIO())
    assert not moved_aside(settings.data_dir)
    call_command(*old_log, "--move-aside", "2", stdout=io.StringIO())
    assert moved_aside(settings.data_dir)


def test_writes_that_the_database_has_are_named_and_counted_as_its_rows(old_log, monkeypatch):
    monkeypatch.setattr("raftlog.operations.recovery.losses._is_only_member", lambda settings: True)
    output = io.StringIO()
    with pytest.raises(CommandError, match="pass --move-aside 3"):
        call_command(*old_log, stdout=output)
    assert "undoes 2 writes" in output.getvalue()


def test_a_database_that_equals_the_backup_does_not_hide_the_later_writes(old_log, backup, settings):
    """An interrupted restore leaves this state, and its number has included the old rows."""
    connection.close()
    install_snapshot("default", backup[0], lambda done, total: None, lambda: None)
    with pytest.raises(CommandError, match="pass --move-aside 2"):
        call_command(*old_log, stdout=io.StringIO())
    call_command(*old_log, "--move-aside", "3", stdout=io.StringIO())


def test_an_unreadable_log_requires_consent(old_log, settings, monkeypatch):
    empty_database(settings, "lost")
    monkeypatch.setattr("raftlog.contrib.backups.discarded_writes.open_for_reading", Mock(side_effect=OSError("EIO")))
    with pytest.raises(CommandError, match=r"log that cannot be read.* pass --move-aside 1"):
        call_command(*old_log, stdout=io.StringIO())


@pytest.mark.parametrize(("archived", "is_of_a_copy", "expected"), [(1, False, 1), (2, False, 0), (2, True, 2)])
def test_archived_writes_are_not_discarded(old_log, backup, settings, archived, is_of_a_copy, expected):
    path, entries = backup
    empty_database(settings, "lost")
    if is_of_a_copy:
        entries = [batch(each.payloads, each.first_index, log_time=START + 77) for each in entries]
    assert discarded_writes(settings, read_header(path), entries[:archived], Loss()).only_in_log.count == expected


def test_copying_the_old_database_reports_its_progress(backup, settings):
    reports = []
    connection.close()
    restore(
        settings,
        backup[0],
        lambda: iter(()),
        lambda done, total: None,
        replace=True,
        on_saving=lambda done, total: reports.append((done, total)),
    )
    if connection.vendor == "sqlite":  # its file is only renamed
        assert reports == []
    else:
        done, total = reports[-1]
        assert 0 < done <= total


def test_a_host_that_has_data_is_refused(backup, settings):
    with pytest.raises(BackupError, match=r"this host has tables in DATABASES\['default'\]: pass --replace"):
        refuse_data(settings)
    connection.close()
    empty_database(settings, "before")
    refuse_data(settings)
    restore(settings, backup[0], lambda: iter(()), lambda done, total: None)
    with pytest.raises(BackupError, match=r"a node's data directory in .* and tables in"):
        refuse_data(settings)


def test_a_backup_without_a_node_describes_its_entry_from_the_directory(settings, tmp_path):
    """A backup needs the term, time and configuration of the last applied entry. The log in the directory has them."""
    storage = open_storage(settings.data_dir, node_id="a", cluster="raftlog", new_incarnation="a" * 32)
    for number, payload in enumerate(opened().payloads):
        storage.log.append(batch([payload], 1 + number, log_time=START + number))
    storage.log.sync()
    storage.close()
    base = describe_from_directory(settings, index=2, term=1)
    assert (base.index, base.term, base.log_time) == (2, 1, START + 1)
    assert base.configuration.cluster_id == CLUSTER
    with pytest.raises(BackupError, match="does not belong to the database"):
        describe_from_directory(settings, index=2, term=7)
    with pytest.raises(BackupError, match="cannot be read"):
        describe_from_directory(settings, index=9, term=1)


@pytest.fixture
def storage(settings):
    with override_settings(STORAGES={"default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}):
        yield BackupStorage(settings, "default")


def test_the_leader_makes_due_backups_and_keeps_the_newest(backup, storage, tmp_path):
    """BACKUP_KEEP is 2, so that the third backup replaces the oldest one. A follower makes no backup."""
    raw = {"DATA_DIR": tmp_path / "new", "BACKUP_STORAGE": "default", "BACKUP_INTERVAL": 3600, "BACKUP_KEEP": 2}
    connection.close()
    node = FakeNode(conf.load_settings(raw), 6, describe=lambda index: LogBase(*position(index), 1, MEMBERS))
    store = BackupStore(storage, "raftlog", CLUSTER)
    store_backup(store, 1)
    store_backup(store, 2)
    for role, indexes in [(Role.FOLLOWER, [1, 2]), (Role.LEADER, [2, 6]), (Role.LEADER, [2, 6])]:
        node.role = role
        node.schedule.back_up_if_due(storage)
        assert [snapshot.last.index for snapshot in store.listing().snapshots] == indexes
    path = tmp_path / "fetched"
    storage.fetch(store.path_of(store.listing().snapshots[-1]), path)
    assert verify_file(conf.load_settings(raw), path, lambda done, total: None).index == 6
    path.write_bytes(b"x" + path.read_bytes()[1:])
    with pytest.raises(BackupError):
        verify_file(conf.load_settings(raw), path, lambda done, total: None)


def test_a_deposed_leader_makes_no_backup(backup, storage, tmp_path):
    raw = {"DATA_DIR": tmp_path / "new", "BACKUP_STORAGE": "default", "BACKUP_INTERVAL": 3600}
    node = FakeNode(conf.load_settings(raw), 6, describe=lambda index: LogBase(*position(index), 1, MEMBERS))
    node.has_majority = False
    with pytest.raises(BackupError, match="no majority has confirmed"):
        node.schedule.back_up_if_due(storage)
    assert BackupStore(storage, "raftlog", CLUSTER).listing().snapshots == []


def test_a_slow_backup_is_dated_by_its_start(backup, tmp_path):
    times = []
    header = back_up_to_file(
        "default", tmp_path / "slow", LogBase, lambda done, total: times.append(clock.wall_microseconds())
    )
    assert header.created_at <= times[0]


def test_a_second_backup_is_refused_while_one_is_under_way_on_this_host(backup, settings, storage):
    """Cron and the leader's schedule may meet. Both would write the same file in DATA_DIR."""

    def back_up(describe):
        return back_up_to_storage(
            settings,
            storage,
            describe,
            lambda position: None,
            lambda done, total: None,
            None,
            confirm_up_to_date=lambda: None,
        )[0]

    def describe(index, term):
        return LogBase(index=index, term=term)

    def begin_another(index, term):
        with pytest.raises(BackupError, match="another backup"):
            back_up(describe)
        return describe(index, term)

    assert back_up(begin_another).index == 6
    assert back_up(describe).index == 6


def test_a_later_backup_that_may_be_a_copys_does_not_displace_a_new_one(backup, settings, storage):
    store_backup(BackupStore(storage, "raftlog", CLUSTER), 20)
    made = back_up_to_storage(
        settings, storage, LogBase, lambda position: None, lambda done, total: None, 1, confirm_up_to_date=lambda: None
    )
    assert made.deleted == []
