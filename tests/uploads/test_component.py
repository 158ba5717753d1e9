"""What a node does about its files when it starts and stops (rule: files)."""

import io
import shutil
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from django.apps import apps
from django.db import models
from django.test.utils import isolate_apps

from raftlog.exceptions.storage import SnapshotError, StorageError
from raftlog.files import ReplicatedStorage
from raftlog.operations.backup.adopt import count_files
from raftlog.uploads import component as files
from raftlog.uploads.snapshot import pack_files
from tests.uploads.hosts import Host, Log


@pytest.fixture
def host(tmp_path, settings):
    with closing(Host(tmp_path)) as made:
        settings.MEDIA_ROOT = made.root
        settings.STORAGES = {"default": {"BACKEND": "raftlog.files.ReplicatedStorage"}}
        yield made


@pytest.fixture
def log(host):
    """A log whose host has three files."""
    made = Log(host)
    for name in (b"a", b"b", b"c"):
        made.do("save", name)
    return made


def start(host):
    """Return the component of a node that starts on `host`, without its threads."""
    service = MagicMock()
    service.state.raft.log.base.index = 0
    return files.Files(SimpleNamespace(node_id="a", data_dir=host.data_dir), service, 0)


def has_lost_its_files(component):
    return "lacks all of the cluster's" in " ".join(component.status()["problems"])


@pytest.fixture
def replicated_field(host, monkeypatch):
    with isolate_apps("tests"):

        class Profile(models.Model):  # noqa: DJ008 (never shown)
            avatar = models.FileField(storage=ReplicatedStorage(host.root / "avatars"))
            contract = models.FileField()

            class Meta:
                app_label = "surface"

    monkeypatch.setattr(apps, "get_models", lambda: [Profile])


@pytest.mark.usefixtures("replicated_field")
def test_a_replicated_field_cannot_share_media_root_with_a_local_default_storage(host, settings):
    """A snapshot would move the default storage's files aside."""
    settings.STORAGES = {"default": {"BACKEND": "django.core.files.storage.FileSystemStorage"}}
    with pytest.raises(StorageError, match="holds only uploaded files that are replicated"):
        start(host)


@pytest.mark.usefixtures("replicated_field")
def test_the_files_of_a_replicated_field_are_adopted_if_the_default_storage_is_elsewhere(host, settings):
    settings.STORAGES = {"default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
    (host.root / "avatars").mkdir(parents=True)
    (host.root / "avatars/old.png").touch()
    assert count_files(SimpleNamespace(data_dir=host.data_dir)) == 1


def test_later_uploads_do_not_hide_that_a_host_has_lost_its_files(log, host, tmp_path):
    host.root.rename(tmp_path / "volume")
    running = start(host)
    assert has_lost_its_files(running)
    log.do("save", b"later")
    with closing(running._machine):
        running._tidy()
    assert has_lost_its_files(running)
    assert has_lost_its_files(start(host))
    with pytest.raises(SnapshotError, match="lacks all of the cluster's 3 oldest files"):
        pack_files(host.media, len(log.entries), io.BytesIO())
    shutil.copytree(tmp_path / "volume", host.root, dirs_exist_ok=True)
    assert not has_lost_its_files(start(host))


def test_a_loss_ends_when_its_files_are_deleted_and_the_next_one_is_noticed(log, host):
    shutil.rmtree(host.root)
    assert has_lost_its_files(start(host))
    for name in (b"a", b"b", b"c"):
        log.do("delete", name)
        log.do("save", b"new/" + name)
    assert not has_lost_its_files(start(host))
    shutil.rmtree(host.root)
    assert has_lost_its_files(start(host))


def test_a_placeholder_that_comes_with_the_code_does_not_hide_a_loss(log, host):
    log.do("save", b".gitkeep")
    for name in "abc":
        (host.root / name).unlink()
    assert has_lost_its_files(start(host))


@pytest.mark.parametrize("entries_per_pause", [1, 0], ids=["it catches up", "a transaction blocks it"])
def test_stopping_waits_for_the_database_but_not_for_ever(tmp_path, monkeypatch, entries_per_pause):
    service, now = MagicMock(), [0.0]
    raft = service.state.raft = SimpleNamespace(last_applied=3, log=SimpleNamespace(base=SimpleNamespace(index=0)))

    def sleep(seconds):
        now[0] += seconds
        raft.last_applied += entries_per_pause

    monkeypatch.setattr(files, "clock", SimpleNamespace(monotonic=lambda: now[0], sleep=sleep))
    component = files.Files(SimpleNamespace(node_id="a", data_dir=tmp_path), service, 3)
    component._last_change = 7
    component.ask_to_stop()
    assert component.stopping.is_set()
    assert (raft.last_applied, now[0] >= files.STOP_DELAY) == ((7, False) if entries_per_pause else (3, True))


def test_a_single_host_warns_about_a_file_that_its_backups_will_lack(log, host):
    (host.root / "by path").touch()
    component = start(host)
    component._state.raft.configuration.all_servers = {"a": None}
    component.stopping = MagicMock(wait=MagicMock(side_effect=[False, True]), is_set=lambda: False)  # one comparison
    component._check_main(lambda text: None)
    assert "by path was not saved through the storage" in " ".join(component.status().get("warnings", []))
