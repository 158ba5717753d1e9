"""A host that may be stale makes no backup, and a process without the cluster's keys stores nothing."""

import sqlite3
from contextlib import closing

import pytest
from pyrage.x25519 import Identity

from raftlog.exceptions import RaftlogError
from raftlog.snapshots.file import AGE_HEADER
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.recipes import change_settings
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

TO_STORAGE = ("raft", "backup", "--storage", "backups")
KEYS = "RAFTLOG_BACKUP_ENCRYPTION_KEYS"


def new_cluster(directory, count, **options):
    return HostCluster(
        count,
        directory,
        settings_module="tests.processes.backup_settings",
        options=options,
        environment={"TEST_BACKUPS": str(directory / "backups")},
    )


def stored_files(directory):
    return [path for path in directory.glob("backups/**/*") if path.is_file()]


def copy_database(source, target):
    with closing(sqlite3.connect(source)) as reader, closing(sqlite3.connect(target)) as writer:
        reader.backup(writer)


def test_a_stopped_removed_or_isolated_host_makes_only_a_rescue_copy(tmp_path):
    def assert_only_rescued(host, name):
        change_settings(host, PROPOSAL_TIMEOUT=1, MAX_STALENESS=3600)
        path = tmp_path / name
        for arguments in (TO_STORAGE, ("raft", "backup", str(path))):
            with pytest.raises(RaftlogError, match="--allow-stale"):
                host.manage(*arguments)
        assert "lacks any write after" in host.manage("raft", "backup", str(path), "--allow-stale")
        host.manage("raft", "backup", "--verify", str(path))

    with new_cluster(tmp_path, 3) as cluster:
        cluster.begin("--run-syncdb")
        a, b, c = cluster
        b.manage("raft", "remove", "c", "--noinput")
        c.kill()
        change_settings(c, MEMBERS={"c": c.address})
        assert_only_rescued(c, "removed")
        b.manage(*TO_STORAGE)
        a.stop()
        assert_only_rescued(a, "stopped")
        assert_only_rescued(b, "isolated")
        assert len(list(tmp_path.glob("backups/**/snapshot-*"))) == 1


def test_a_stopped_single_host_applies_its_log_before_a_backup(tmp_path):
    with new_cluster(tmp_path, 1) as cluster:
        a = cluster["a"]
        cluster.begin("--run-syncdb")
        database = a.shell("from django.db import connection; print(connection.settings_dict['NAME'])").split()[-1]
        copy_database(database, tmp_path / "earlier")
        a.shell("from benchmarks.site.models import Row; Row.objects.create(value=1)")
        a.stop()
        copy_database(tmp_path / "earlier", database)  # as after a power failure
        a.manage("raft", "backup", str(tmp_path / "backup"))
    with closing(sqlite3.connect(f"file:{tmp_path}/backup?immutable=1", uri=True)) as backup:
        (table,) = backup.execute("SELECT name FROM sqlite_master WHERE name LIKE '%_row'").fetchone()
        assert backup.execute(f"SELECT value FROM {table}").fetchall() == [("1",)]


def test_a_shell_needs_the_key_of_a_single_node_even_after_that_has_stopped(tmp_path):
    with new_cluster(tmp_path, 1) as cluster:
        a, key = cluster["a"], str(Identity.generate())
        a.environment[KEYS] = key
        cluster.begin("--run-syncdb")
        a.environment[KEYS] = str(Identity.generate())
        with pytest.raises(RaftlogError, match="could not decrypt"):
            a.manage(*TO_STORAGE)
        del a.environment[KEYS]
        for stop in (lambda: None, a.stop):
            stop()
            with pytest.raises(RaftlogError, match="this cluster encrypts"):
                a.manage(*TO_STORAGE)
        assert stored_files(tmp_path) == []
        a.manage("raft", "backup", str(tmp_path / "plain"))
        assert (tmp_path / "plain").read_bytes().startswith(b"SQLite")
        a.environment[KEYS] = key
        a.manage(*TO_STORAGE)


def test_a_member_without_the_key_stores_nothing_even_as_the_leader(tmp_path):
    with new_cluster(tmp_path, 2, BACKUP_STORAGE="backups", BACKUP_INTERVAL=1, ARCHIVE_INTERVAL=1) as cluster:
        a, b = cluster
        a.environment[KEYS] = str(Identity.generate())
        cluster.begin("--run-syncdb")
        if cluster.leader is not a:
            a.manage("raft", "transfer", "a")
        wait_until(lambda: list(tmp_path.glob("backups/**/complete-snapshot-*")), "a has made a backup")
        assert "backup_keys_differ" in a.manage("raft", "status", "--json")
        with pytest.raises(RaftlogError, match="this cluster encrypts"):
            b.manage(*TO_STORAGE)
        a.manage("raft", "transfer", "b")
        b.shell("from benchmarks.site.models import Row; Row.objects.create(value=1)")
        cluster.wait_for(
            lambda found: found["b"]["parts"]["backups"]["schedule"]["has_failed"],
            TIMEOUT,
            "b has tried to make a backup",
        )
        a.stop()
        b.stop()
    assert {path.read_bytes()[: len(AGE_HEADER)] for path in stored_files(tmp_path)} == {AGE_HEADER}


def test_a_member_that_sees_another_directory_is_reported_until_it_has_the_mount(tmp_path):
    def conditions():
        try:
            return a.manage("raft", "status", "--json")
        except RaftlogError as error:  # the exit code is 3
            return str(error)

    mount = tmp_path / "mount-of-b"
    with new_cluster(tmp_path, 2, BACKUP_STORAGE="backups") as cluster:
        a, b = cluster
        b.environment["TEST_BACKUPS"] = str(mount)
        cluster.begin("--run-syncdb")
        a.manage(*TO_STORAGE)
        wait_until(lambda: "b lacks files that a can see" in conditions(), "b has compared the storages")
        mount.symlink_to(tmp_path / "backups")
        wait_until(lambda: "b lacks files that a can see" not in conditions(), "b has found the backup")
