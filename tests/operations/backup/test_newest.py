"""A node knows the age of the newest backup, whoever made it, and never waits for the storage to say so."""

import threading
from datetime import UTC, datetime

import pytest
from django.core.files.base import ContentFile
from django.core.files.storage import InMemoryStorage

from raftlog import conf
from raftlog.operations.backup import newest as module
from raftlog.operations.backup.newest import NewestBackup
from raftlog.operations.status.dates import date_sentences, dates_of
from raftlog.operations.status.report import ClusterReport, MemberReport
from tests.waiting import wait_until

CLUSTER_ID = "c" * 32
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC).timestamp()


@pytest.fixture
def storage(monkeypatch):
    storage = InMemoryStorage()
    monkeypatch.setattr(module, "open_storage_named", lambda alias: storage)
    return storage


@pytest.fixture
def newest(storage, tmp_path):
    settings = conf.load_settings({"CLUSTER": "shop", "DATA_DIR": tmp_path, "BACKUP_STORAGE": "default"})
    component = NewestBackup(settings, lambda: CLUSTER_ID, lambda name, error: None)
    component.start()
    wait_until(lambda: component.status()["last_backup"] == {"made_at": 0, "error": ""})
    yield component
    component.ask_to_stop()
    assert component.threads[0].join(60)


def put(storage, index, when, cluster_id=CLUSTER_ID, suffix=""):
    storage.save(f"shop/{cluster_id}/snapshot-{index:020d}-{when}Z.raftlog{suffix}", ContentFile(b"x"))


def test_it_finds_the_newest_whole_backup_of_this_cluster_and_remembers_it_if_the_storage_fails(newest, storage):
    put(storage, 9, "20260301T110000")
    put(storage, 8, "20260301T120000")  # by a host that was behind
    put(storage, 10, "20260301T130000", suffix=".part")
    put(storage, 11, "20260301T140000", cluster_id="d" * 32)
    newest.list_now()
    wait_until(lambda: newest.status()["last_backup"] == {"made_at": NOON, "error": ""})
    storage.listdir = lambda path: 1 / 0
    newest.list_now()
    wait_until(lambda: "ZeroDivisionError" in newest.status()["last_backup"]["error"])
    assert newest.status()["last_backup"]["made_at"] == NOON


def test_a_storage_that_hangs_delays_neither_the_status_nor_the_stop(newest, storage):
    entered, released = threading.Event(), threading.Event()

    def hang(path):
        entered.set()
        released.wait()
        return [], []

    storage.listdir = hang
    newest.list_now()
    assert entered.wait(60)
    assert newest.status()["last_backup"]["made_at"] == 0
    newest.ask_to_stop()
    assert newest.join(3600) == []
    released.set()


def test_the_report_names_the_newest_backup_and_the_first_expiry_among_the_members():
    def row(node_id, made_at=None, **expiry):
        backup = None if made_at is None else {"made_at": made_at, "error": ""}
        return MemberReport(node_id=node_id, last_backup=backup, certificate_expiry=expiry or None)

    rows = [row("a", 0, host=NOON + 9e6), row("b", NOON - 7200, host=NOON + 9e6, authority=NOON + 86400), row("c")]
    assert date_sentences(ClusterReport(**dates_of(rows)), NOON) == [
        "Last backup: 2 hours ago, at 2026-03-01 10:00 UTC.",
        "Certificates: the authority certificate of b expires in 1 day, at 2026-03-02 12:00 UTC.",
    ]
    none, expired = date_sentences(ClusterReport(**dates_of([row("a", 0, host=NOON - 60)])), NOON)
    assert "none found" in none
    assert "expired 1 minute ago" in expired
    assert date_sentences(ClusterReport(**dates_of([row("a")])), NOON) == []
