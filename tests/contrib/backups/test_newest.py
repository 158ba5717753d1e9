"""A node knows the age of the newest backup, whoever made it, and never waits for the storage to say so."""

import dataclasses
import threading
from datetime import UTC, datetime

import msgspec
import pytest
from django.core.files.storage import FileSystemStorage

from raftlog.apply.metadata.former_clusters import Origin
from raftlog.conf import load_settings
from raftlog.contrib.backups import archiver
from raftlog.contrib.backups import newest as module
from raftlog.contrib.backups.newest import NewestBackup
from raftlog.contrib.backups.requests import ListBackups
from raftlog.contrib.backups.store import BackupStore
from raftlog.contrib.backups.summary import summary
from raftlog.operations.status.dates import date_sentences, first_expiry
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.utils import clock
from tests.contrib.backups.fakes import CLUSTER_ID, FakeNode, store_backup
from tests.operations.status.reports import ADDRESSES, report_of, status
from tests.waiting import wait_until

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC).timestamp()


@pytest.fixture
def newest(shop, monkeypatch):
    monkeypatch.setattr(module, "SEARCH_INTERVAL", 0)
    component = NewestBackup(shop, FakeNode(shop, 20).committed_log, lambda name, error: None)
    component.start()
    wait_until(lambda: not component.status()["parts"]["backups"]["last_backup"].error)
    yield component
    component.ask_to_stop()
    assert component.threads[0].join(60)


def listed(newest, field):
    """Return the status once `field` is set."""
    newest.list_now(ListBackups())
    wait_until(lambda: getattr(newest.status()["parts"]["backups"]["last_backup"], field))
    return newest.status()["parts"]["backups"]["last_backup"]


def conditions(stored, schedule=None):
    """The exit code and the conditions of `raft status`, if the leader reports this."""
    leader = status(
        "b", role="leader", parts=msgspec.to_builtins({"backups": {"last_backup": stored, "schedule": schedule}})
    )
    report = report_of(load_settings({"NODE_ID": "a", "MEMBERS": ADDRESSES}), a=status("a"), b=leader, c=status("c"))
    assert (report.voters_up, report.can_write) == (3, True)
    return report.exit_code, [each.name for each in report.conditions]


def test_it_finds_the_newest_whole_backup_of_this_cluster_and_remembers_it_if_the_storage_fails(
    newest, store, monkeypatch
):
    def at(hour):
        return datetime(2026, 3, 1, hour, tzinfo=UTC)

    store_backup(store, 9, made_at=at(11))
    store_backup(store, 8, made_at=at(12))  # by a host that was behind
    store_backup(store, 10, made_at=at(13), is_complete=False)
    store_backup(BackupStore(store.storage, "shop", "other"), 11, made_at=at(14))
    assert listed(newest, "made_at").made_at == NOON
    monkeypatch.setattr(FileSystemStorage, "listdir", lambda storage, path: 1 / 0)
    stored = listed(newest, "error")
    assert "ZeroDivisionError" in stored.error
    assert stored.made_at == NOON


def test_scheduled_backups_that_cannot_be_found_are_an_error_of_the_status(newest, monkeypatch):
    stored = newest.status()["parts"]["backups"]["last_backup"]
    assert conditions(stored, {"has_failed": False}) == (0, [])
    assert conditions(stored, {"has_failed": True}) == (3, ["backups_missing"])
    monkeypatch.setattr(FileSystemStorage, "listdir", lambda storage, path: 1 / 0)
    stored = listed(newest, "error")
    assert conditions(stored, {"has_failed": False}) == (3, ["backups_missing"])
    assert conditions(stored) == (0, [])


@pytest.mark.parametrize("hangs", [False, True])
def test_an_archive_that_cannot_be_written_is_an_error_of_the_status(newest, shop, store, monkeypatch, request, hangs):
    store_backup(store, 3)
    node = FakeNode(dataclasses.replace(shop, archive_interval=0.01))
    released = threading.Event()
    request.addfinalizer(node.stop)
    request.addfinalizer(released.set)

    def save(storage, name, content):
        if hangs:
            released.wait()
        raise PermissionError("the quota is exceeded")

    def reported():
        return conditions(
            newest.status()["parts"]["backups"]["last_backup"], node.schedule.status()["parts"]["backups"]["schedule"]
        )

    with monkeypatch.context() as patched:
        patched.setattr(FileSystemStorage, "save", save)
        if hangs:
            patched.setattr("raftlog.contrib.backups.schedule.POLL_INTERVAL", 0)
        node.schedule.start()
        if hangs:
            wait_until(lambda: node.schedule.threads[0].unchanged_for > 0.01)
        else:
            wait_until(lambda: node.schedule.status()["warnings"])
        assert reported() == (3, ["backups_missing"])
    released.set()
    wait_until(lambda: node.schedule.log_must_keep_after() and reported() == (0, []))


def test_an_archive_that_is_catching_up_is_an_error_only_while_a_piece_takes_too_long(shop, store, monkeypatch):
    node, save_piece = FakeNode(shop), archiver.save_piece
    now, durations, is_error = 0, [40, 40, 40, 61, 40], []

    def save_slowly(*arguments):
        nonlocal now
        now += durations.pop(0)
        is_error.append(node.schedule.status()["parts"]["backups"]["schedule"].cannot_archive)
        return save_piece(*arguments)

    monkeypatch.setattr(clock, "monotonic", lambda: now)
    monkeypatch.setattr(archiver, "save_piece", save_slowly)
    monkeypatch.setattr(archiver, "PIECE_BYTES", 1)
    monkeypatch.setattr(archiver, "READ_BYTES", 1)
    thread, _ = node.schedule.threads
    thread.set_status("bringing the archive up to date")
    node.schedule.archive(store.storage)
    assert is_error == [False, False, False, True, False]


@pytest.mark.parametrize(("root_id", "expected"), [("other", ["founded_empty"]), (CLUSTER_ID, [])])
def test_other_clusters_are_reported_and_unrelated_ones_are_a_warning(newest, store, root_id, expected):
    other = BackupStore(store.storage, "shop", "other")
    other.record_origin(Origin(1, 1, root_id))
    store_backup(other, 5)
    stored = listed(newest, "other_clusters")
    assert conditions(stored) == (0, expected)
    assert (
        "the files of other, which are never deleted"
        in date_sentences(ClusterReport(parts=msgspec.to_builtins({"backups": {"last_backup": stored}})), NOON)[1]
    )


def test_a_gap_and_a_copy_are_warnings(newest, store):
    store.record_gap(9)
    store_backup(store, 5, delay=1)
    assert conditions(listed(newest, "has_conflict")) == (0, ["archive_gap", "several_histories"])


def test_a_storage_that_hangs_delays_neither_the_status_nor_the_stop(newest, monkeypatch):
    entered, released = threading.Event(), threading.Event()

    def hang(storage, path):
        entered.set()
        released.wait()
        return [], []

    monkeypatch.setattr(FileSystemStorage, "listdir", hang)
    newest.list_now(ListBackups())
    assert entered.wait(60)
    assert newest.status()["parts"]["backups"]["last_backup"].made_at == 0
    newest.ask_to_stop()
    assert newest.join(3600) == []
    released.set()


def report_with(rows):
    return ClusterReport(parts=summary(ClusterReport(members=rows)), first_expiry=first_expiry(rows))


def test_the_report_names_the_newest_backup_and_the_first_expiry_among_the_members():
    def row(node_id, made_at=None, **expiry):
        backup = None if made_at is None else {"made_at": made_at, "error": "", "other_clusters": []}
        return MemberReport(
            node_id=node_id, parts={"backups": {"last_backup": backup}}, certificate_expiry=expiry or None
        )

    rows = [row("a", 0, host=NOON + 9e6), row("b", NOON - 7200, host=NOON + 9e6, authority=NOON + 86400), row("c")]
    assert date_sentences(report_with(rows), NOON) == [
        "Last backup: 2 hours ago, at 2026-03-01 10:00 UTC.",
        "Certificates: the authority certificate of b expires in 1 day, at 2026-03-02 12:00 UTC.",
    ]
    none, expired = date_sentences(report_with([row("a", 0, host=NOON - 60)]), NOON)
    assert "none found" in none
    assert "expired 1 minute ago" in expired
    assert date_sentences(report_with([row("a")]), NOON) == []
